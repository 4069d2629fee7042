package datadir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/lockfile"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/restore"
)

// Holder describes the process that has locked a data directory.
type Holder struct {
	PID     int       `json:"pid"`
	Since   time.Time `json:"since"`
	Version string    `json:"version"`
	// Node is the ID of the process's node, or empty until that is known. It stays in the file after the process exits, so that the node's
	// host resources can be found even if the journal is lost.
	Node types.NodeID `json:"node,omitempty"`
}

// Lock is an exclusive lock on a data directory. The kernel releases it when the process exits.
type Lock struct {
	file   *os.File
	Holder Holder
}

// LockPath returns the path of the lock file.
func LockPath(dir string) string { return filepath.Join(dir, "lock") }

// Acquire locks the data directory. If another process has locked it, Acquire returns ErrConflict, which names that process.
func Acquire(ctx context.Context, dir, version string) (*Lock, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	if err := markIfExtracted(dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(LockPath(dir), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock: %w", err)
	}
	if err := flock(ctx, f, dir); err != nil {
		_ = f.Close()
		if !errors.Is(err, lockfile.ErrLocked) {
			return nil, fmt.Errorf("lock %s: %w", f.Name(), err)
		}
		h := readHolder(dir)
		return nil, errdefs.Conflictf("data directory %s is in use by process %d since %s; stop it with `cloister down --data-dir %s`",
			dir, h.PID, h.Since.Local().Format(time.DateTime), dir)
	}
	ReleaseSpare(dir) // join and launch write files before the daemon starts
	l := &Lock{file: f, Holder: Holder{
		PID: os.Getpid(), Since: time.Now().UTC().Truncate(time.Second), Version: version, Node: readHolder(dir).Node,
	}}
	if err := l.write(); err != nil {
		_ = f.Close()
		return nil, err
	}
	return l, nil
}

// markIfExtracted marks a restore as pending if a server's state was extracted from an archive. Such a directory has a store, but no lock
// file yet.
func markIfExtracted(dir string) error {
	_, storeErr := os.Stat(filepath.Join(dir, "server", "store", "member"))
	if _, err := os.Stat(LockPath(dir)); storeErr != nil || !errors.Is(err, os.ErrNotExist) {
		return nil //nolint:nilerr // nothing to mark
	}
	return restore.Mark(filepath.Join(dir, "server"), time.Time{})
}

// staleLockTimeout is how long to wait for a forked child of a killed daemon to release the lock.
const staleLockTimeout = 5 * time.Second

// flock takes the lock. It waits only if the recorded holder is dead: a child that the holder had just forked still has the file open until
// it calls exec.
func flock(ctx context.Context, f *os.File, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, staleLockTimeout)
	defer cancel()
	for {
		err := lockfile.Try(f)
		if !errors.Is(err, lockfile.ErrLocked) || alive(readHolder(dir).PID) || !retry.Wait(ctx, 10*time.Millisecond) {
			return err
		}
	}
}

// alive reports whether a process exists.
func alive(pid int) bool { return pid > 0 && !errors.Is(unix.Kill(pid, 0), unix.ESRCH) }

// SetNodeID records the node ID in the lock file.
func (l *Lock) SetNodeID(id types.NodeID) error {
	l.Holder.Node = id
	return l.write()
}

func (l *Lock) write() error {
	text, err := json.Marshal(l.Holder)
	if err == nil {
		_, err = l.file.WriteAt(text, 0) // overwrite in place, which also works on a full disk
	}
	if err == nil {
		err = l.file.Truncate(int64(len(text)))
	}
	if err != nil {
		return fmt.Errorf("write lock %s: %w", l.file.Name(), err)
	}
	return nil
}

// Release unlocks the directory.
func (l *Lock) Release() { _ = lockfile.Release(l.file) } // nothing can be done about an error

// File returns the locked file, which a successor inherits.
func (l *Lock) File() *os.File { return l.file }

// Adopt returns the lock of an inherited file, and records this process as its holder.
func Adopt(f *os.File, dir, version string) (*Lock, error) {
	l := &Lock{file: f, Holder: Holder{PID: os.Getpid(), Since: time.Now().UTC().Truncate(time.Second), Version: version, Node: readHolder(dir).Node}}
	return l, l.write()
}

// Leave leaves the lock to the other process that has its file. Release then has no effect.
func (l *Lock) Leave() { _ = l.file.Close() } // the holder was written synchronously

// Reclaim records this process as the holder again, after its successor has failed.
func (l *Lock) Reclaim() error { return errors.Join(lockfile.Try(l.file), l.write()) }

// HeldBy returns the data directory that a process has locked, or "".
func HeldBy(pid int) string {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
	for _, file := range files {
		path, _ := os.Readlink(file) // it may have been closed
		if dir := filepath.Dir(path); path == LockPath(dir) && readHolder(dir).PID == pid {
			return dir
		}
	}
	return ""
}

// HolderOf returns the process that has locked the data directory. If it is not locked, HolderOf returns the last known holder and false.
func HolderOf(dir string) (Holder, bool) {
	f, err := os.Open(LockPath(dir))
	if err != nil {
		return Holder{}, false
	}
	defer func() { _ = lockfile.Release(f) }()
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err == nil {
		return readHolder(dir), false
	}
	return readHolder(dir), true
}

// readHolder parses the lock file. A partially written file yields a zero Holder.
func readHolder(dir string) Holder {
	var h Holder
	if text, err := os.ReadFile(LockPath(dir)); err == nil {
		_ = json.Unmarshal(text, &h)
	}
	return h
}
