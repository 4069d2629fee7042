package mounts

import (
	"io/fs"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/lisafs"
)

const (
	// checkReclaim asks whether a restored guest may rely on the locks that it has just taken again on a file.
	checkReclaim lockOp = "reclaim"

	// errChanged is the response if it may not.
	errChanged = unix.ESTALE
)

// inherit takes over descriptors that have held a guest's locks since its checkpoint.
func (t *lockTable) inherit(fds []int) {
	for _, fd := range fds {
		key, err := inodeOf(fd)
		if err != nil || t.files[key] != nil {
			_ = unix.Close(fd) // the guest's lock counts as interrupted
			continue
		}
		t.files[key] = &lockedFile{fd: fd, locked: true, inherited: true}
	}
}

// watch records which directory a connection serves, and when its guest was saved.
//
// Preconditions: no connection has started.
func (t *lockTable) watch(c *lisafs.Connection, dir string, saved time.Time) {
	t.changed[c] = sync.OnceValue(func() bool { return changedSince(dir, saved) })
}

// checkReclaim accepts a lock that was held without interruption. Any other lock was free for some time, and may guard any file of the directory:
// it is valid only if nothing there has changed.
func (t *lockTable) checkReclaim(c *lisafs.Connection, f *lockedFile) error {
	if !f.inherited && !t.isSubstitute(f.fd) && t.changed[c]() {
		return errChanged
	}
	return nil
}

// changedSince reports whether anything in a directory may have changed after a time. Programs cannot set a ctime, and a deletion updates that of the parent.
func changedSince(dir string, since time.Time) bool {
	return filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if st, ok := info.Sys().(*syscall.Stat_t); !ok || time.Unix(st.Ctim.Unix()).After(since) {
			return errChanged
		}
		return nil
	}) != nil
}
