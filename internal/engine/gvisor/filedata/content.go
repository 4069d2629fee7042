// Package filedata runs in the sentry. It adds what gVisor lacks for the content of the files on the guest's disk: writes through mappings
// advance a file's times, and holes can be found and punched.
//
// It takes gVisor's locks in the order that the packages overlay and tmpfs document.
package filedata

import (
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// Install wraps system calls. It must precede the creation of the kernel.
func Install() {
	state.Register((*trackedFile)(nil))
	compat.WrapNamed(trackWrites, "mmap")
	compat.WrapNamed(flushMapping, "msync")
	compat.WrapNamed(flushFile, "fsync", "fdatasync")
	compat.WrapNamed(seekHoles, "lseek")
	compat.WrapNamed(punchHoles, "fallocate")
}

func isCopiedUp(dentry any) bool {
	return private.OverlayCopiedUp.In(dentry) && private.OverlayCopiedUp.Of(dentry).Load() != 0
}

// innermost returns the disk's dentry if a dentry belongs to an overlay whose upper layer is on the disk, and otherwise the dentry itself.
func innermost(dentry any) any {
	if isCopiedUp(dentry) {
		if upper := private.OverlayUpper.Of(dentry).Dentry().Impl(); private.OverlayCopiedUp.In(upper) {
			return upper
		}
	}
	return dentry
}

// UpperInode returns the tmpfs inode behind a referenced dentry of an overlay, or nil.
func UpperInode(dentry any) any {
	if dentry = innermost(dentry); !isCopiedUp(dentry) {
		return nil
	}
	if upper := private.OverlayUpper.Of(dentry).Dentry().Impl(); private.TmpfsInode.In(upper) {
		return private.TmpfsInode.Get(upper)
	}
	return nil
}

// content is a regular file of a tmpfs. It is valid while its dentry is referenced.
type content struct{ file any }

func contentOf(d *vfs.Dentry) (content, bool) {
	inode := UpperInode(d.Impl())
	if inode == nil {
		return content{}, false
	}
	file := *private.InodeImpl.Of(inode)
	return content{file}, private.ContentPages.In(file)
}

// touch sets the modification and change times, and returns them. It takes no lock, because a page fault may not take the inode's.
func (c content) touch() int64 {
	now := (*private.ContentClock.Of(private.ContentFS.Get(c.file))).Now().Nanoseconds()
	private.ContentModified.Of(c.file).Store(now)
	private.ContentChanged.Of(c.file).Store(now)
	return now
}

// invalidate makes the next access to these pages fault, in all processes.
func (c content) invalidate(pages memmap.MappableRange) {
	mu := private.ContentMapsMu.Of(c.file)
	mu.Lock()
	defer mu.Unlock()
	private.ContentMappings.Of(c.file).Invalidate(pages, memmap.InvalidateOpts{})
}
