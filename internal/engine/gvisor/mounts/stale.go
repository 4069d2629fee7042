package mounts

import (
	"sync"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
)

// NFS and FUSE drop a file's cached pages when it is opened, and miss changes while it stays open: NFS takes them for its own where the machine may write.
// gVisor keeps files open after the guest has closed them, and would go on reading what was. So each open in a shared directory drops these pages.

const (
	dropStale lockOp = "stale"

	// errNeverStale is the answer for any other file system.
	errNeverStale = unix.ENOTTY
)

// dropStaleOnMachine is the server's part. Its answers are errors, as those of flushes are.
func dropStaleOnMachine(fd int) error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil {
		return err
	}
	if st.Type != unix.NFS_SUPER_MAGIC && st.Type != unix.FUSE_SUPER_MAGIC {
		return errNeverStale
	}
	if err := unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED); err != nil {
		return err
	}
	return flushed
}

// coherent holds the file systems of which the server has said that they need none of this.
//
//nolint:gochecknoglobals // a sentry has one guest
var coherent sync.Map

// refresh has a file that was just opened read as it is now.
func (f *sharedFile) refresh(ctx context.Context) {
	fs := f.file.Mount().Filesystem()
	if _, known := coherent.Load(fs); known || !f.file.IsReadable() {
		return
	}
	if linuxerr.Equals(linuxerr.ENOTTY, f.ask(ctx, lockRequest{op: dropStale})) {
		coherent.Store(fs, nil)
	}
}
