// Package upload stores the files that build steps copy from. A file expires one day after its last use.
//
// It owns one directory and enforces size limits per file, per owner and in total. It does not authorize uploads or inspect their content.
// A Store is safe for concurrent use and starts no goroutines. Lock order: claims, then mu.
package upload

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// ErrNoSpace means that a file does not fit the limits or the disk. It wraps ErrExhausted.
var ErrNoSpace = fmt.Errorf("%w: no space for uploads", errdefs.ErrExhausted)

const (
	// TTL is how long a file is retained after its last use.
	TTL        = 24 * time.Hour
	partSuffix = ".part"
	tempSuffix = ".tmp"
)

// File is a complete or partial upload.
type File struct {
	// Hash is the client's name for the file.
	Hash     string
	Bytes    int64
	Complete bool
}

// Store keeps uploads in a directory. NAME is complete and immutable, NAME.part is a resumable upload, and NAME.*.tmp belongs to one
// request.
type Store struct {
	dir    string
	limits Limits

	// claims is held while space is freed and reserved. It is acquired before mu.
	claims sync.Mutex
	// ahead is the number of reserved but unwritten bytes of each owner.
	ahead map[string]int64
	// owners has the owner of each hash. Files of an earlier process have none, and only count in the total.
	owners map[string]string

	mu      sync.Mutex
	writing map[string]bool // files being written; partial files by their hash
	pinned  map[string]int  // complete files that builds need
}

// New returns a store in dir, which is created on first use.
func New(dir string, limits Limits) *Store {
	return &Store{dir: dir, limits: limits, ahead: make(map[string]int64), owners: make(map[string]string), writing: make(map[string]bool), pinned: make(map[string]int)}
}

// Path returns the path of a complete file.
func (u *Store) Path(hash string) string { return filepath.Join(u.dir, hash) }

// Stat returns the size of an upload and whether it is complete.
func (u *Store) Stat(hash string) (File, error) {
	if info, err := os.Stat(u.Path(hash)); err == nil {
		return File{Hash: hash, Bytes: info.Size(), Complete: true}, nil
	}
	info, err := os.Stat(u.Path(hash + partSuffix))
	if errors.Is(err, fs.ErrNotExist) {
		return File{Hash: hash}, nil
	}
	if err != nil {
		return File{}, fmt.Errorf("stat upload %s: %w", hash, err)
	}
	return File{Hash: hash, Bytes: info.Size()}, nil
}

// touch records a use of a complete file.
func (u *Store) touch(hash string) {
	now := time.Now()
	_ = os.Chtimes(u.Path(hash), now, now) // on failure the file only expires earlier
}

// MissingError returns the ErrInvalid error for a file that has not been uploaded.
func MissingError(hash string) error {
	return errdefs.Invalidf("the files %s are not on the server; upload them first (uploads expire %v after their last use)", hash, TTL)
}

// Pin protects a complete file from deletion until Unpin. Errors: ErrInvalid if the file is missing or incomplete.
func (u *Store) Pin(hash string) error {
	u.mu.Lock()
	u.pinned[hash]++
	u.mu.Unlock()
	if up, err := u.Stat(hash); err != nil || !up.Complete {
		u.Unpin(hash)
		return errors.Join(err, MissingError(hash))
	}
	u.touch(hash)
	return nil
}

// Unpin undoes one call of Pin.
func (u *Store) Unpin(hash string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.pinned[hash]--; u.pinned[hash] <= 0 {
		delete(u.pinned, hash)
	}
}

// lockWrite takes the write lock of a file, and reports whether it was free.
func (u *Store) lockWrite(hash string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.writing[hash] {
		return false
	}
	u.writing[hash] = true
	return true
}

func (u *Store) unlockWrite(hash string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.writing, hash)
}

// removable reports whether a file is neither pinned nor being written.
func (u *Store) removable(name string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.pinned[name] == 0 && !u.writing[strings.TrimSuffix(name, partSuffix)]
}

// Sweep deletes the files that have not been used for a day.
func (u *Store) Sweep(now time.Time) error {
	all, err := u.list()
	for _, f := range all {
		if now.Sub(f.used) > TTL && u.removable(f.name) {
			err = errors.Join(err, os.Remove(u.Path(f.name)))
		}
	}
	return err
}

type uploadFile struct {
	name string
	size int64
	used time.Time
}

// list returns the files in the directory, least recently used first.
func (u *Store) list() ([]uploadFile, error) {
	entries, err := os.ReadDir(u.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list uploads: %w", err)
	}
	out := make([]uploadFile, 0, len(entries))
	for _, e := range entries {
		if info, err := e.Info(); err == nil { // skip files deleted in the meantime
			out = append(out, uploadFile{e.Name(), info.Size(), info.ModTime()})
		}
	}
	slices.SortFunc(out, func(a, b uploadFile) int { return a.used.Compare(b.used) })
	return out, nil
}

// Put stores a complete file from one request. If the file already exists, it discards body.
func (u *Store) Put(owner Owner, hash string, size int64, body io.Reader) (File, error) {
	if up, err := u.Stat(hash); err != nil || up.Complete {
		_, _ = io.Copy(io.Discard, io.LimitReader(body, u.limits.FileBytes)) // so that the client can read the response
		u.touch(hash)
		return up, err
	}
	if err := u.admit(owner, hash, 0, max(0, size)); err != nil {
		return File{}, err
	}
	f, err := os.CreateTemp(u.dir, hash+".*"+tempSuffix)
	if err != nil {
		return File{}, fmt.Errorf("store upload %s: %w", hash, noSpace(err))
	}
	defer func() { _ = os.Remove(f.Name()) }() // already gone if the upload succeeded
	own := filepath.Base(f.Name())
	u.lockWrite(own)
	defer u.unlockWrite(own)
	n, err := u.write(f, Part{Owner: owner, Hash: hash, Size: size, Body: body})
	if err := errors.Join(err, noSpace(f.Close())); err != nil {
		return File{}, fmt.Errorf("store upload %s: %w", hash, err)
	}
	if n == 0 {
		return File{}, errdefs.Invalidf("upload %s is empty: expected a tar archive", hash)
	}
	return u.complete(hash, f.Name())
}

// admit creates the directory, and rejects an upload that is too large or does not fit.
func (u *Store) admit(owner Owner, hash string, offset, size int64) error {
	if size > u.limits.FileBytes-offset {
		return errdefs.Invalidf("upload %s has %s: the limit is %s", hash, types.FormatBytes(offset+size), types.FormatBytes(u.limits.FileBytes))
	}
	if err := os.MkdirAll(u.dir, 0o700); err != nil {
		return fmt.Errorf("create upload directory: %w", noSpace(err))
	}
	u.claims.Lock()
	defer u.claims.Unlock()
	return u.makeSpace(owner, hash, size)
}

// complete moves a finished file to its final name, unless that already exists.
func (u *Store) complete(hash, from string) (File, error) {
	if err := durable.Link(from, u.Path(hash)); err != nil && !errors.Is(err, fs.ErrExist) {
		return File{}, fmt.Errorf("complete upload %s: %w", hash, noSpace(err))
	}
	if err := os.Remove(from); err != nil {
		return File{}, fmt.Errorf("complete upload %s: %w", hash, err)
	}
	u.touch(hash)
	return u.Stat(hash)
}

// Part is a chunk of an upload that starts at Offset.
type Part struct {
	Owner  Owner
	Hash   string
	Offset int64
	// Size is -1 if it is unknown.
	Size     int64
	Body     io.Reader
	Complete bool
}

// Append adds a chunk to a partial upload. Offset 0 restarts the upload. If a chunk is interrupted, the received bytes are retained.
// Errors: ErrInvalid, ErrConflict if the offset is not the current size, ErrNoSpace.
func (u *Store) Append(p Part) (File, error) {
	up, err := u.Stat(p.Hash)
	if err != nil || up.Complete {
		_, _ = io.Copy(io.Discard, io.LimitReader(p.Body, u.limits.FileBytes)) // so that the client can read the response
		return up, err
	}
	if !u.lockWrite(p.Hash) {
		return File{}, errdefs.Conflictf("upload %s: another request is writing to it", p.Hash)
	}
	defer u.unlockWrite(p.Hash)
	if up, err = u.Stat(p.Hash); err != nil || up.Complete {
		return up, err
	}
	if p.Offset != 0 && p.Offset != up.Bytes {
		return File{}, errdefs.Conflictf("upload %s: offset %d: must be %d, the number of bytes received so far, or 0 to start over", p.Hash, p.Offset, up.Bytes)
	}
	if err := u.admit(p.Owner, p.Hash, p.Offset, max(0, p.Size)); err != nil {
		return File{}, err
	}
	n, err := u.extend(p)
	if err != nil {
		return File{}, fmt.Errorf("store upload %s: %w", p.Hash, err)
	}
	if !p.Complete {
		return File{Hash: p.Hash, Bytes: n}, nil
	}
	if n == 0 {
		return File{}, errdefs.Invalidf("upload %s is empty: expected a tar archive", p.Hash)
	}
	return u.complete(p.Hash, u.Path(p.Hash+partSuffix))
}

func (u *Store) extend(p Part) (size int64, err error) {
	f, err := os.OpenFile(u.Path(p.Hash+partSuffix), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return 0, noSpace(err)
	}
	defer func() { err = errors.Join(err, noSpace(f.Close())) }()
	if err := f.Truncate(p.Offset); err != nil {
		return 0, err
	}
	if _, err := f.Seek(p.Offset, io.SeekStart); err != nil {
		return 0, err
	}
	n, err := u.write(f, p)
	return p.Offset + n, err
}

// write appends the body of a chunk to f.
func (u *Store) write(f *os.File, p Part) (int64, error) {
	source := &bodyReader{from: io.LimitReader(p.Body, u.limits.FileBytes-p.Offset+1)}
	to := &claim{store: u, owner: p.Owner, hash: p.Hash, to: f, remaining: u.limits.FileBytes - p.Offset, expected: p.Size}
	defer to.release()
	n, err := io.Copy(to, source)
	switch {
	case source.err != nil:
		return n, errdefs.Invalidf("the body was truncated after %d bytes: %v", n, source.err)
	case errors.Is(err, errTooLong):
		return n, errdefs.Invalidf("the file exceeds the limit of %s", types.FormatBytes(u.limits.FileBytes))
	case err != nil:
		return n, noSpace(err)
	}
	return n, noSpace(f.Sync())
}

// bodyReader records a read error, to distinguish it from a disk error.
type bodyReader struct {
	from io.Reader
	err  error
}

func (r *bodyReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}

// noSpace wraps a disk-full error in ErrNoSpace.
func noSpace(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fmt.Errorf("%w: %w", ErrNoSpace, err)
	}
	return err
}
