package inodes

import (
	"reflect"

	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/filedata"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The overlay copies a file's owner and permissions into the dentry of each name in use, and updates only the name that a call specifies.

// updateLinks updates the other names of a file, as far as its mount contains them.
func updateLinks(file vfs.VirtualDentry) {
	const ownRefs = 2 // one for all links, and one for this dentry
	inode := filedata.UpperInode(file.Dentry().Impl())
	if inode == nil || isDirectory(file.Dentry().Impl()) || private.LinkedNames.Of(inode).Load() <= 1 && !file.Dentry().IsDead() {
		return
	}
	if refs, ok := reflect.TypeAssert[interface{ ReadRefs() int64 }](private.LinkedRefs.Value(inode).Addr()); ok && refs.ReadRefs() <= ownRefs {
		return
	}
	if private.LinkedNames.Of(inode).Load() == 0 || file.Mount().Root() == nil {
		return
	}
	mu := private.NamesMu.Locker(file.Mount().Filesystem().Impl())
	mu.Lock()
	defer mu.Unlock()
	for queue := []any{file.Mount().Root().Impl()}; len(queue) > 0; queue = queue[1:] {
		if filedata.UpperInode(queue[0]) == inode {
			copyAttributes(queue[0], inode)
		}
		for _, child := range private.OverlayChildren.Value(queue[0]).Seq2() {
			queue = append(queue, child.Interface())
		}
	}
}

// updateDeleted updates a descriptor's name if it has been deleted, because updateLinks cannot find it then.
func updateDeleted(t *kernel.Task, fd int32) {
	if fd < 0 {
		return
	}
	file := t.GetFile(fd)
	if file == nil {
		return
	}
	defer file.DecRef(t)
	if !file.Dentry().IsDead() {
		return
	}
	if inode := filedata.UpperInode(file.Dentry().Impl()); inode != nil {
		copyAttributes(file.Dentry().Impl(), inode)
	}
}

func copyAttributes(dentry, inode any) {
	mu := private.NameMu.Of(dentry)
	mu.Lock()
	defer mu.Unlock()
	private.OverlayMode.Of(dentry).Store(private.InodeMode.Of(inode).Load())
	private.NameUID.Of(dentry).Store(private.LinkedUID.Of(inode).Load())
	private.NameGID.Of(dentry).Store(private.LinkedGID.Of(inode).Load())
	private.NameACL.Of(dentry).Store(private.LinkedACL.Of(inode).Load())
}
