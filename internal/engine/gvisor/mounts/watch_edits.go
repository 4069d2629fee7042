package mounts

import (
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fsutil"
	"gvisor.dev/gvisor/pkg/lisafs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// A checkpoint knows nothing of a watched directory's files. To report those that were edited during a pause, a save stamps the directory
// with the time, and a restore asks the mount server for the files that are newer.

const (
	// listEdited returns the names of a directory's regular files that were modified from start to end, separated by slashes.
	listEdited lockOp = "edited"

	// maxEditedNames limits that response, in bytes. Its length has 16 bits.
	maxEditedNames = 60 << 10
	// fileClockLag is the longest tick of the clock for file times.
	fileClockLag = 10 * time.Millisecond
	// clockSkew is how far the clock of a file server may be ahead. A file with a later time would be reported at each resume.
	clockSkew = time.Minute
)

// stamp stores a time in a directory's cached ctime, until undo is called. A shared mount refreshes that attribute before each use, so the
// checkpoint's format stays gVisor's. The stamp is negative, which distinguishes it from the real time in an older checkpoint.
func (d dentry) stamp(at time.Time) (undo func()) {
	changed := private.GoferChanged.Of(d.inode())
	was := changed.Swap(-at.Add(-fileClockLag).UnixNano())
	return func() { changed.Store(was) }
}

// takeStamp removes and returns the stamp of a loaded dentry, or 0.
func (d dentry) takeStamp() int64 {
	changed := private.GoferChanged.Of(d.inode())
	at := -changed.Load()
	if at <= 0 || d.fileType() != linux.S_IFDIR {
		return 0
	}
	changed.Store(at)
	return at
}

// reportEdits sends a directory's watchers the events for files that were modified since a time, except those that were reported already.
func (d dentry) reportEdits(ctx context.Context, since int64, reported func(name string) bool) {
	if d.control() == nil {
		return
	}
	r := lockRequest{op: listEdited, start: since, end: max(since, time.Now().Add(clockSkew).UnixNano())}
	names, err := d.control().GetXattr(ctx, r.String(), linux.XATTR_SIZE_MAX)
	if err != nil && !linuxerr.Equals(linuxerr.ENOENT, err) { // a removal has its own event
		for _, w := range d.watches() {
			overflow(w.owner())
		}
		return
	}
	for name := range strings.SplitSeq(names, "/") {
		if name != "" && !reported(name) {
			d.notify(ctx, event{eventKey: eventKey{name: name}, mask: linux.IN_MODIFY})
			d.notify(ctx, event{eventKey: eventKey{name: name}, mask: linux.IN_CLOSE_WRITE})
		}
	}
}

// listEditedOnHost executes listEdited in the mount server. It fails with E2BIG if the names do not fit.
func listEditedOnHost(c *lisafs.Connection, dir lisafs.FDID, r lockRequest) (string, error) {
	var names strings.Builder
	err := inspect(c, dir, func(host int, _ *unix.Statx_t) error {
		fd, err := unix.Openat(host, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }() // read-only
		return fsutil.ForEachDirent(fd, func(_ uint64, _ int64, _ uint8, name string, _ uint16) {
			var st unix.Stat_t
			if names.Len() > maxEditedNames || unix.Fstatat(fd, name, &st, unix.AT_SYMLINK_NOFOLLOW) != nil {
				return
			}
			if at := st.Mtim.Nano(); st.Mode&unix.S_IFMT == unix.S_IFREG && r.start <= at && at <= r.end {
				names.WriteString(name + "/")
			}
		})
	})
	if names.Len() > maxEditedNames {
		return "", unix.E2BIG
	}
	return names.String(), err
}
