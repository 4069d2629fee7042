package clientconn

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// Stat returns information about a path.
func (g *Guest) Stat(ctx context.Context, remote string) (*filesystem.EntryInfo, error) {
	r, err := g.files.Stat(ctx, &filesystem.StatRequest{Path: remote})
	if err != nil {
		return nil, g.fileError(ctx, "stat", remote, err)
	}
	return r.GetEntry(), nil
}

// IsDir reports whether a path is a directory. It returns false on any error.
func (g *Guest) IsDir(ctx context.Context, remote string) bool {
	r, err := g.files.Stat(ctx, &filesystem.StatRequest{Path: remote})
	return err == nil && r.GetEntry().GetType() == filesystem.FileType_FILE_TYPE_DIRECTORY
}

// MakeDir creates a directory with the given permissions.
func (g *Guest) MakeDir(ctx context.Context, remote string, mode fs.FileMode) error {
	r, err := g.files.MakeDir(ctx, &filesystem.MakeDirRequest{Path: remote})
	if err != nil {
		return g.fileError(ctx, "create directory", remote, err)
	}
	return g.chmod(ctx, r.GetEntry().GetPath(), mode, 0o755)
}

// chmod sets the permissions of a new file, unless they are the default.
func (g *Guest) chmod(ctx context.Context, path string, mode, byDefault fs.FileMode) error {
	if mode == byDefault {
		return nil
	}
	return g.Command(ctx, "chmod", strconv.FormatUint(uint64(mode), 8), "--", path)
}

// List returns a directory's absolute path and its entries, to a depth of levels.
func (g *Guest) List(ctx context.Context, remote string, levels uint32) (string, []*filesystem.EntryInfo, error) {
	e, err := g.Stat(ctx, remote)
	if err != nil {
		return "", nil, err
	}
	r, err := g.files.ListDir(ctx, &filesystem.ListDirRequest{Path: e.GetPath(), Depth: levels})
	if err != nil {
		return "", nil, g.fileError(ctx, "list", remote, err)
	}
	return e.GetPath(), r.GetEntries(), nil
}

// fileError wraps an agent error. If the agent did not respond, it reports the sandbox's state instead.
func (g *Guest) fileError(ctx context.Context, op, remote string, err error) error {
	wire, isConnect := errors.AsType[*connect.Error](err)
	_, responded := errors.AsType[*client.APIError](err)
	if !responded && (!isConnect || !connect.IsWireError(wire)) && ctx.Err() == nil {
		if fate := g.stoppedError(ctx); fate != nil {
			err = fate
		}
	}
	return fmt.Errorf("%s %q: %w", op, remote, startError(err))
}

// filesURL returns the URL of a path on a route.
func (g *Guest) filesURL(route, remote string) string {
	return g.URL + route + "?" + url.Values{"path": {remote}, "username": {g.user}}.Encode()
}

// Attributes describe an uploaded file.
type Attributes struct {
	// Length is -1 if it is unknown.
	Length   int64
	Mode     fs.FileMode
	Modified time.Time
}

func (a Attributes) query() url.Values {
	query := permit(int(a.Mode.Perm()))
	query.Set("modified", a.Modified.UTC().Format(time.RFC3339Nano))
	return query
}

type writtenFile struct {
	Path  string `json:"path"`
	Exact bool   `json:"exact"`
}

// Put is like Upload, and also sets the permissions and the modification time. An agent before 0.7 does not set the time.
func (g *Guest) Put(ctx context.Context, remote string, r io.Reader, a Attributes) error {
	file, err := g.upload(ctx, remote, "&"+a.query().Encode(), r, a.Length)
	if err != nil || file.Exact {
		return err
	}
	return g.chmod(ctx, file.Path, a.Mode.Perm(), 0o644)
}

// Upload writes length bytes of r, or all of r if length is -1, to a file in the sandbox and returns its absolute path.
func (g *Guest) Upload(ctx context.Context, remote string, r io.Reader, length int64) (string, error) {
	file, err := g.upload(ctx, remote, "", r, length)
	return file.Path, err
}

func (g *Guest) upload(ctx context.Context, remote, query string, r io.Reader, length int64) (none writtenFile, _ error) {
	if length == 0 {
		r = http.NoBody // otherwise 0 means an unknown length
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, g.filesURL("/files", remote)+query, io.NopCloser(r))
	if err != nil {
		return none, err
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	req.ContentLength = length
	resp, err := g.Do(req)
	if err != nil {
		return none, g.fileError(ctx, "upload", remote, err)
	}
	defer func() { _ = resp.Body.Close() }() // read below
	var written []writtenFile
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&written); err != nil || len(written) != 1 {
		return none, fmt.Errorf("upload %q: the sandbox's response lists no file", remote)
	}
	return written[0], nil
}

// Download copies a file from the sandbox to the writer that open returns. It calls open only after a successful response.
func (g *Guest) Download(ctx context.Context, remote string, open func() (io.Writer, error)) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, g.filesURL("/files", remote), http.NoBody)
	if err != nil {
		return err
	}
	req.Header.Set("Accept-Encoding", "identity") // on a local network, compression costs more than it saves
	resp, err := g.Do(req)
	if err != nil {
		return g.fileError(ctx, "download", remote, err)
	}
	defer func() { _ = resp.Body.Close() }() // read below
	w, err := open()
	if err != nil {
		return err
	}
	if _, err := io.Copy(w, resp.Body); err != nil {
		return fmt.Errorf("download %q: %w", remote, err)
	}
	return nil
}

// HasTrees reports whether the agent serves PutTree and Tree, which one before 0.7 does not.
func (g *Guest) HasTrees(ctx context.Context) bool {
	body, err := g.tree(ctx, http.MethodHead, "", http.NoBody)
	if err == nil {
		_ = body.Close() // empty
	}
	return !client.IsNotFound(err)
}

// PutTree creates a directory and its parents, and extracts a tar stream into it.
func (g *Guest) PutTree(ctx context.Context, remote string, tar io.Reader) error {
	body, err := g.tree(ctx, http.MethodPost, remote, io.NopCloser(tar))
	if err != nil {
		return g.fileError(ctx, "upload", remote, err)
	}
	return body.Close()
}

// Tree returns a directory's contents as a tar stream, which the caller must close.
func (g *Guest) Tree(ctx context.Context, remote string) (io.ReadCloser, error) {
	body, err := g.tree(ctx, http.MethodGet, remote, http.NoBody)
	if err != nil {
		return nil, g.fileError(ctx, "download", remote, err)
	}
	return body, nil
}

func (g *Guest) tree(ctx context.Context, method, remote string, body io.Reader) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, g.filesURL("/files/tree", remote), body)
	if err != nil {
		return nil, err
	}
	resp, err := g.Do(req)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}
