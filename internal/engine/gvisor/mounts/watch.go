package mounts

import (
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/vfs"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// watch is one of the guest's inotify watches.
type watch struct{ *vfs.Watch }

// shadowOwner is the key of a feed's own watch in a file's set. gVisor numbers the guest's inotify instances from 1.
const shadowOwner = 0

// editWatches calls do with the locked watches of a file, by owner. Hard links share them.
func (d dentry) editWatches(do func(map[uint64]*vfs.Watch)) {
	set := d.public().Watches()
	mu, all := private.WatchesMu.Of(set), private.WatchesByOwner.Of(set)
	mu.Lock()
	defer mu.Unlock()
	if *all == nil {
		*all = map[uint64]*vfs.Watch{}
	}
	do(*all)
}

// watches returns the guest's watches on a file.
func (d dentry) watches() (list []watch) {
	d.editWatches(func(all map[uint64]*vfs.Watch) {
		for owner, w := range all {
			if owner != shadowOwner {
				list = append(list, watch{w})
			}
		}
	})
	return list
}

// notify sends an event to the guest's watches on a file.
func (d dentry) notify(ctx context.Context, e event) {
	for _, w := range d.watches() {
		w.notify(ctx, e)
	}
}

func (w watch) owner() *vfs.Inotify { return *private.WatchOwner.Of(w.Watch) }

func (w watch) id() int32 { return *private.WatchID.Of(w.Watch) }

func (w watch) target() dentry { return dentry{(*private.WatchTarget.Of(w.Watch)).Impl()} }

func (w watch) notify(ctx context.Context, e event) {
	if oneShot := w.Notify(e.name, e.mask, e.cookie); oneShot {
		w.remove(ctx)
	}
}

// remove ends the watch with IN_IGNORED.
func (w watch) remove(ctx context.Context) {
	_ = w.owner().RmWatch(ctx, w.id()) // the guest may have removed it
}

// removeDeleted ends the watch as the deletion of its file does.
func (w watch) removeDeleted(ctx context.Context) {
	w.notify(ctx, event{mask: linux.IN_DELETE_SELF})
	w.remove(ctx)
}

// moveTo gives the watch another dentry. It ends the watch if its owner has one there.
func (w watch) moveTo(ctx context.Context, to dentry) {
	mu, owner := private.InotifyMu.Locker(w.owner()), *private.InotifyID.Of(w.owner())
	var active, taken bool
	mu.Lock()
	to.editWatches(func(all map[uint64]*vfs.Watch) { taken = all[owner] != nil && all[owner] != w.Watch })
	w.target().editWatches(func(all map[uint64]*vfs.Watch) {
		if active = all[owner] == w.Watch; active && !taken {
			delete(all, owner)
		}
	})
	if active && !taken {
		*private.WatchTarget.Of(w.Watch) = to.public()
		to.editWatches(func(all map[uint64]*vfs.Watch) { all[owner] = w.Watch })
	}
	mu.Unlock()
	if active && taken {
		w.remove(ctx)
	}
}
