package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// maxListed limits the number of entries in one response.
const maxListed = 100_000

// filesystemService implements filesystem.Filesystem.
type filesystemService struct{ *Server }

// locate returns the account that a call acts as, and the resolved path.
func (s *filesystemService) locate(ctx context.Context, path string) (*account, string, error) {
	a, err := s.rpcUser(ctx)
	if err != nil {
		return nil, "", err
	}
	set := s.settings.get()
	path, err = resolvePath(set.anchor(path), a, set.workdirFor(ctx))
	if err != nil {
		return nil, "", connect.NewError(connect.CodeInvalidArgument, err)
	}
	return a, path, nil
}

// missing returns the error for a path that does not exist.
func missing(path string) error {
	return connect.NewError(connect.CodeNotFound, fmt.Errorf("path '%s' does not exist", path))
}

func (s *filesystemService) Stat(ctx context.Context, req *filesystem.StatRequest) (*filesystem.StatResponse, error) {
	_, path, err := s.locate(ctx, req.GetPath())
	if err != nil {
		return nil, err
	}
	e, err := s.entry(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, missing(path)
	}
	if err != nil {
		return nil, rpcError(err)
	}
	return &filesystem.StatResponse{Entry: e}, nil
}

func (s *filesystemService) MakeDir(ctx context.Context, req *filesystem.MakeDirRequest) (*filesystem.MakeDirResponse, error) {
	a, path, err := s.locate(ctx, req.GetPath())
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(path)
	switch {
	case err == nil && info.IsDir():
		return nil, connect.NewError(connect.CodeAlreadyExists, fmt.Errorf("directory already exists: '%s'", path))
	case err == nil:
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("path already exists but it is not a directory: '%s'", path))
	case !errors.Is(err, fs.ErrNotExist):
		return nil, rpcError(err)
	}
	if err := makeDirs(path, a); err != nil {
		return nil, rpcError(err)
	}
	e, err := s.entry(path)
	if err != nil {
		return nil, rpcError(err)
	}
	return &filesystem.MakeDirResponse{Entry: e}, nil
}

// makeDirs creates a directory and its parents. The account owns the new ones.
func makeDirs(path string, a *account) error {
	info, err := os.Stat(path) //nolint:gosec // Any path of the sandbox may be named.
	if err == nil && !info.IsDir() {
		return &fs.PathError{Op: "mkdir", Path: path, Err: syscall.ENOTDIR}
	}
	if err == nil || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if parent := filepath.Dir(path); parent != path {
		if err := makeDirs(parent, a); err != nil {
			return err
		}
	}
	if err := os.Mkdir(path, 0o755); err != nil { //nolint:gosec // The mode that mkdir gives by default.
		if errors.Is(err, fs.ErrExist) { // created concurrently
			return nil
		}
		return err
	}
	return os.Chown(path, int(a.uid), int(a.gid)) //nolint:gosec // It was just created.
}

func (s *filesystemService) Move(ctx context.Context, req *filesystem.MoveRequest) (*filesystem.MoveResponse, error) {
	a, source, err := s.locate(ctx, req.GetSource())
	if err != nil {
		return nil, err
	}
	_, destination, err := s.locate(ctx, req.GetDestination())
	if err != nil {
		return nil, err
	}
	if _, err := os.Lstat(source); errors.Is(err, fs.ErrNotExist) {
		return nil, missing(source)
	}
	if strings.HasPrefix(destination, source+"/") { // before any directory is created in it
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("cannot move '%s' into itself", source))
	}
	if err := makeDirs(filepath.Dir(destination), a); err != nil {
		return nil, rpcError(err)
	}
	if err := os.Rename(source, destination); err != nil {
		if errors.Is(err, syscall.EXDEV) {
			err = fmt.Errorf("'%s' and '%s' are on different file systems: copy and remove instead: %w", source, destination, err)
		}
		return nil, rpcError(err)
	}
	e, err := s.entry(destination)
	if err != nil {
		return nil, rpcError(err)
	}
	return &filesystem.MoveResponse{Entry: e}, nil
}

func (s *filesystemService) Remove(ctx context.Context, req *filesystem.RemoveRequest) (*filesystem.RemoveResponse, error) {
	if req.GetPath() == "" { // it would resolve to the home directory
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the path is empty"))
	}
	_, path, err := s.locate(ctx, req.GetPath())
	if err != nil {
		return nil, err
	}
	if err := os.RemoveAll(path); err != nil {
		return nil, rpcError(fmt.Errorf("error removing file or directory: %w", err))
	}
	return &filesystem.RemoveResponse{}, nil
}

func (s *filesystemService) ListDir(ctx context.Context, req *filesystem.ListDirRequest) (*filesystem.ListDirResponse, error) {
	_, path, err := s.locate(ctx, req.GetPath())
	if err != nil {
		return nil, err
	}
	actual, err := directory(path)
	if err != nil {
		return nil, err
	}
	l := &lister{server: s.Server, ctx: ctx}
	if err := l.walk(actual, displayName(path), max(1, int(req.GetDepth()))); err != nil {
		return nil, rpcError(err)
	}
	return &filesystem.ListDirResponse{Entries: l.entries}, nil
}

// directory resolves the symlinks in path, and checks that it is a directory.
func directory(path string) (string, error) {
	actual, err := filepath.EvalSymlinks(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", missing(path)
	case errors.Is(err, syscall.ELOOP), err != nil && strings.Contains(err.Error(), "too many links"): // EvalSymlinks has no error value for it
		return "", connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("cyclic symlink or chain of more than 255 links: '%s'", path))
	case err != nil:
		return "", rpcError(err)
	}
	info, err := os.Stat(actual)
	if err != nil {
		return "", rpcError(err)
	}
	if !info.IsDir() {
		return "", connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("path is not a directory: '%s'", path))
	}
	return actual, nil
}

// lister collects the entries below a directory.
type lister struct {
	server  *Server
	ctx     context.Context //nolint:containedctx // A lister lives as long as one call.
	entries []*filesystem.EntryInfo
}

// walk lists the directory actual to the given depth, and reports the entries' paths as below as. It does not follow symlinks, and skips
// entries that are deleted during the walk.
func (l *lister) walk(actual, as string, depth int) error {
	if err := l.ctx.Err(); err != nil {
		return err
	}
	found, err := os.ReadDir(actual)
	if err != nil {
		return err
	}
	for _, d := range found {
		if len(l.entries) >= maxListed {
			return connect.NewError(connect.CodeOutOfRange, fmt.Errorf("more than %d entries below '%s': list with a smaller depth", maxListed, as))
		}
		info, err := d.Info()
		if err != nil {
			continue
		}
		e := l.server.entryOf(filepath.Join(actual, d.Name()), info)
		e.Path = filepath.Join(as, e.GetName())
		l.entries = append(l.entries, e)
		if !d.IsDir() || depth <= 1 {
			continue
		}
		if err := l.walk(filepath.Join(actual, d.Name()), e.GetPath(), depth-1); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
