package builder

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Limits of the archives that builds copy from.
const (
	maxFileBytes  = recipe.MaxArchive
	maxFilesBytes = 2 * maxFileBytes
	maxFilePart   = 64 << 20
	fileUnused    = 24 * time.Hour
	// maxUnpacked limits the uncompressed size of an archive.
	maxUnpacked = 32 << 30

	partSuffix = ".part"
	fileSuffix = ".tar"
	// layersDir stores a step's changes while they are turned into a layer.
	layersDir = "layers"
	// resultsDir caches the checkpoint IDs of complete recipes.
	resultsDir = "results"
)

var hashForm = regexp.MustCompile(`^[a-z0-9-]{1,128}$`)

// files stores the archives for COPY steps under the hash that the client provides. A complete archive has its final name. An interrupted
// upload leaves a .part file and can be resumed.
type files struct {
	dir   string
	locks keylock.Set[string] // write locks, by hash
}

func newFiles(dir string) *files { return &files{dir: dir} }

// PutFile stores a part of an archive. Data at offset 0 restarts the upload. A complete file is never changed.
func (b *Builder) PutFile(ctx context.Context, req *agentv1.PutFileRequest) (*agentv1.PutFileResponse, error) {
	size, complete, err := b.files.put(ctx, req)
	if errors.Is(err, syscall.ENOSPC) {
		err = errdefs.Unavailablef("the disk of node %s is full (%v)", b.node, err)
	}
	if err != nil {
		return nil, err
	}
	return &agentv1.PutFileResponse{Bytes: size, Complete: complete}, nil
}

func (f *files) put(ctx context.Context, req *agentv1.PutFileRequest) (size int64, complete bool, err error) {
	hash, data, offset := req.GetHash(), req.GetData(), req.GetOffset()
	switch {
	case f.dir == "":
		return 0, false, errdefs.Unsupportedf("this node does not store build files")
	case !hashForm.MatchString(hash):
		return 0, false, errdefs.Invalidf("file hash %.80q: expected 1 to 128 characters of a-z, 0-9 and '-'", hash)
	case offset < 0 || len(data) > maxFilePart || offset+int64(len(data)) > maxFileBytes:
		return 0, false, errdefs.Invalidf("%d bytes at offset %d: the limits are %d bytes per part and %d in total", len(data), offset, maxFilePart, maxFileBytes)
	}
	unlock, err := f.locks.Acquire(ctx, hash)
	if err != nil {
		return 0, false, err
	}
	defer unlock()
	if info, err := os.Stat(f.path(hash)); err == nil {
		f.touch(hash)
		return info.Size(), true, nil
	}
	if len(data) == 0 && !req.GetComplete() {
		return f.partSize(hash), false, nil
	}
	if offset == 0 {
		if err := f.evict(); err != nil {
			return 0, false, err
		}
	}
	if size, err = f.write(hash, offset, data); err != nil || !req.GetComplete() {
		return size, false, err
	}
	return size, true, f.complete(hash)
}

func (f *files) path(hash string) string { return filepath.Join(f.dir, hash+fileSuffix) }

func (f *files) partSize(hash string) int64 {
	info, err := os.Stat(f.path(hash) + partSuffix)
	if err != nil {
		return 0
	}
	return info.Size()
}

func (f *files) write(hash string, offset int64, data []byte) (size int64, err error) {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return 0, err
	}
	flags := os.O_WRONLY | os.O_CREATE
	if offset == 0 {
		flags |= os.O_TRUNC // the old part may come from a different archive of the same files
	}
	part, err := os.OpenFile(f.path(hash)+partSuffix, flags, 0o600)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, part.Close()) }()
	info, err := part.Stat()
	if err != nil {
		return 0, err
	}
	if info.Size() != offset {
		return 0, errdefs.Conflictf("file %.80s has %d bytes: the next part must start at that offset, not at %d", hash, info.Size(), offset)
	}
	if _, err := part.WriteAt(data, offset); err != nil {
		return 0, errors.Join(err, part.Truncate(offset))
	}
	return offset + int64(len(data)), nil
}

// complete validates an archive and gives it its final name.
func (f *files) complete(hash string) error {
	name := f.path(hash)
	part, err := os.OpenFile(name+partSuffix, os.O_RDWR, 0) //nolint:gosec // below our own directory
	if err != nil {
		return err
	}
	err = checkArchive(part)
	if err == nil {
		err = part.Sync()
	}
	if err = errors.Join(err, part.Close()); err != nil {
		return errors.Join(err, os.Remove(name+partSuffix))
	}
	return durable.Move(name+partSuffix, name)
}

// checkArchive reads an archive to the end. Otherwise a truncated archive, or a mix of two uploads, would stay in the cache.
func checkArchive(file io.Reader) error {
	r := bufio.NewReaderSize(file, 1<<20)
	src := io.Reader(r)
	if magic, _ := r.Peek(2); bytes.Equal(magic, []byte{0x1f, 0x8b}) {
		z, err := gzip.NewReader(r)
		if err != nil {
			return errdefs.Invalidf("the file is not gzip: %v", err)
		}
		src = z
	}
	limited := &io.LimitedReader{R: src, N: maxUnpacked}
	t := tar.NewReader(limited)
	for {
		_, err := t.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return errdefs.Invalidf("the file is not a complete tar archive: %v", err)
		}
	}
	if _, err := io.Copy(io.Discard, limited); err != nil {
		return errdefs.Invalidf("the file is damaged: %v", err)
	}
	if limited.N <= 0 {
		return errdefs.Invalidf("the file unpacks to more than %s", types.FormatBytes(maxUnpacked))
	}
	return nil
}

// open opens a complete file. It stays readable if it is deleted afterwards.
func (f *files) open(hash string) (*os.File, error) {
	if f.dir == "" || !hashForm.MatchString(hash) {
		return nil, errdefs.NotFoundf("file %.80q is not on this node", hash)
	}
	file, err := os.Open(f.path(hash))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errdefs.NotFoundf("the step's files were not uploaded or have been deleted (hash %.80s): upload them again", hash)
	}
	if err != nil {
		return nil, err
	}
	f.touch(hash)
	return file, nil
}

// touch marks a file as recently used.
func (f *files) touch(hash string) {
	at := time.Now()
	_ = os.Chtimes(f.path(hash), at, at) // at worst it is evicted a day early
}

// storedFile is one entry of the directory.
type storedFile struct {
	name string
	size int64
	used time.Time
}

// evict evicts files that were unused for a day, and then the least recently used ones until a new upload fits.
func (f *files) evict() error {
	list, err := os.ReadDir(f.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var all []storedFile
	var total int64
	for _, e := range list {
		info, err := e.Info()
		if err != nil || !info.Mode().IsRegular() {
			continue
		}
		all = append(all, storedFile{e.Name(), info.Size(), info.ModTime()})
		total += info.Size()
	}
	slices.SortFunc(all, func(x, y storedFile) int { return x.used.Compare(y.used) })
	for _, s := range all {
		if total <= maxFilesBytes-maxFileBytes && time.Since(s.used) <= fileUnused {
			break
		}
		if time.Since(s.used) <= time.Minute && strings.HasSuffix(s.name, partSuffix) {
			continue // it is being uploaded
		}
		if err := os.Remove(filepath.Join(f.dir, s.name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		total -= s.size
	}
	if total > maxFilesBytes {
		return errdefs.Exhaustedf("uploads in progress have reached the limit (%d MiB): try again later", total>>20)
	}
	return nil
}

// recover deletes the temporary files of builds that a restart interrupted.
func (f *files) recover() error {
	if f.dir == "" {
		return nil
	}
	if err := os.RemoveAll(filepath.Join(f.dir, layersDir)); err != nil {
		return fmt.Errorf("recover builds: %w", err)
	}
	if err := f.evict(); err != nil {
		return fmt.Errorf("recover build files: %w", err)
	}
	return nil
}

// layerDir creates an empty directory for a layer.
func (f *files) layerDir() (string, error) {
	parent := filepath.Join(cmp.Or(f.dir, os.TempDir()), layersDir)
	if err := os.MkdirAll(parent, 0o700); err != nil {
		return "", err
	}
	return os.MkdirTemp(parent, "step-")
}

// putResult caches the checkpoint of a complete recipe. It ignores errors, which only cause a cache miss.
func (f *files) putResult(key, checkpoint string) {
	dir := filepath.Join(f.dir, resultsDir)
	if f.dir == "" || os.MkdirAll(dir, 0o700) != nil {
		return
	}
	temp := filepath.Join(dir, key+partSuffix)
	if os.WriteFile(temp, []byte(checkpoint), 0o600) == nil {
		_ = os.Rename(temp, filepath.Join(dir, key))
	}
}

// result returns the cached checkpoint ID of a complete recipe. The checkpoint may have been deleted.
func (f *files) result(key string) (checkpoint string, ok bool) {
	if f.dir == "" {
		return "", false
	}
	name := filepath.Join(f.dir, resultsDir, key)
	text, err := os.ReadFile(name) //nolint:gosec // a key is hex digits
	return string(text), err == nil && hashForm.Match(text)
}

// forgetResults deletes the cache entries whose checkpoints no longer exist.
func (f *files) forgetResults(exists func(checkpoint string) bool) {
	dir := filepath.Join(f.dir, resultsDir)
	list, err := os.ReadDir(dir)
	if f.dir == "" || err != nil {
		return
	}
	for _, e := range list {
		if id, ok := f.result(e.Name()); !ok || !exists(id) {
			_ = os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}
