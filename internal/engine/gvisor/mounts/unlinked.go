package mounts

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/atomicbitops"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor copies an open file into the checkpoint if the guest has deleted it, and fails the save if the file has lost its name from outside.
// A file with no links left is deleted either way, so it is marked as such. A renamed file is not: writes to a copy of it would be lost.

// Unlinked prepares a save, and returns the size in bytes of the deleted files that the checkpoint will contain.
func (g *Guest) Unlinked(_ *struct{}, out *int64) error {
	return g.eachMount(func(t *tree, fs *vfs.Filesystem) {
		if isShared(fs) {
			t.markUnlinked(fs)
		}
		for _, d := range deadDentries(fs) {
			if d.isRegular() && d.deleted().Load() != 0 {
				*out += int64(min(private.GoferSize.Of(d.inode()).Load(), maxCounted))
			}
		}
	})
}

// maxCounted keeps the sum of sparse files' sizes from overflowing. No node has that much memory.
const maxCounted = 1 << 40

// eachMount calls do for the file system of each host directory, while no task runs.
func (g *Guest) eachMount(do func(*tree, *vfs.Filesystem)) error {
	k := g.kernel()
	k.Pause()
	defer k.Unpause()
	watched.Lock() // the delivery of events changes dentries too
	defer watched.Unlock()
	return g.inRoot(func(t *tree) error {
		for _, fs := range t.vfs.GetFilesystems() {
			if mountedAt(fs) != "" {
				do(t, fs)
			}
			fs.DecRef(t.ctx)
		}
		return nil
	})
}

// markUnlinked looks up the files in use again, and marks those without links as deleted. It marks none in a read-only mount, because a
// restore must create them in the directory for a moment.
func (t *tree) markUnlinked(fs *vfs.Filesystem) {
	var names []string
	rootOf(fs).walk(mountedAt(fs), func(name string, _ dentry) { names = append(names, name) })
	for _, name := range names {
		_, _ = t.vfs.StatAt(t.ctx, t.creds, t.at(name), &vfs.StatOptions{}) // only for the lookup
	}
	at := t.at(mountedAt(fs))
	at.FollowFinalSymlink = true
	top, err := t.vfs.GetDentryAt(t.ctx, t.creds, at, &vfs.GetDentryOptions{})
	if err != nil {
		return
	}
	defer top.DecRef(t.ctx)
	if top.Mount().Filesystem() != fs || top.Mount().ReadOnly() {
		return
	}
	for _, d := range deadDentries(fs) {
		self := &vfs.PathOperation{Root: t.root, Start: vfs.MakeVirtualDentry(top.Mount(), d.public())}
		if _, err := t.vfs.StatAt(t.ctx, t.creds, self, &vfs.StatOptions{}); err == nil && private.GoferLinks.Of(d.inode()).Load() == 0 { // the result never has 0 links
			d.deleted().Store(1)
		}
	}
}

// dentry is one of the unexported dentries of gVisor's file system for host directories.
type dentry struct{ v any }

func rootOf(fs *vfs.Filesystem) dentry {
	return dentry{private.GoferRoot.Get(fs.Impl())}
}

// deadDentries returns the dentries in use that have lost their names.
func deadDentries(fs *vfs.Filesystem) []dentry {
	return findDentries(fs, func(d dentry) bool { return d.public().IsDead() && d.inUse() })
}

// findDentries searches the dentries that are in use or cached.
func findDentries(fs *vfs.Filesystem, match func(dentry) bool) (found []dentry) {
	mu := private.GoferListMu.Of(fs.Impl())
	mu.Lock()
	defer mu.Unlock()
	for e := private.GoferFirstListed.Value(fs.Impl()); !e.IsNil(); e = private.GoferNextListed.Value(e.Interface()) {
		if d := (dentry{private.GoferListedDentry.Get(e.Interface())}); match(d) {
			found = append(found, d)
		}
	}
	return found
}

// walk visits the dentries in use at and below d.
func (d dentry) walk(name string, visit func(name string, d dentry)) {
	d.walkUp(name, func(name string, d dentry, idle bool) {
		if !idle {
			visit(name, d)
		}
	})
}

func (d dentry) inUse() bool { return private.GoferRefs.Of(d.v).Load() > 0 }

func (d dentry) inode() any { return private.GoferInode.Get(d.v) }

func (d dentry) isRegular() bool {
	return private.GoferMode.Of(d.inode()).Load()&linux.S_IFMT == linux.S_IFREG
}

func (d dentry) public() *vfs.Dentry {
	return private.GoferPublic.Of(d.v)
}

func (d dentry) deleted() *atomicbitops.Uint32 {
	return private.GoferDeleted.Of(d.v)
}
