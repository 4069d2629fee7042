package mounts

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/fdnotifier"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/usermem"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

const (
	// echoWait is how long an event of the host waits for gVisor to report the same change. After that, the guest gets it twice.
	echoWait = 50 * time.Millisecond
	// feedBuffer is the size of one read in bytes.
	feedBuffer = 4096
)

// feed reads the host's events for one mount. The host also reports the guest's own changes, which gVisor reports itself. A shadow watch on
// each file therefore tells the feed of those, within the guest's system call. An idle feed has no goroutine and no timer.
type feed struct {
	shadow vfs.Inotify
	host   waiter.Queue
	// due is called when take has events.
	due func()

	// mu follows gVisor's file system locks.
	mu      sync.Mutex
	fd      int // -1 once closed
	backlog *backlog
	// touched has the watches whose files the guest has changed since the last save.
	touched   map[int32]bool
	scheduled bool
	buffer    [feedBuffer]byte
}

// openFeed returns nil if the mount server provides no events.
func openFeed(fs *vfs.Filesystem, due func()) *feed {
	f := &feed{fd: openHostEvents(fs), due: due, backlog: newBacklog(), touched: map[int32]bool{}}
	if f.fd < 0 {
		return nil
	}
	f.host.EventRegister(new(waiter.NewFunctionEntry(waiter.ReadableEvents, f.onHostEvent)))
	_ = f.shadow.EventRegister(new(waiter.NewFunctionEntry(waiter.ReadableEvents, f.onOwnEvent))) // cannot fail
	if fdnotifier.AddFD(int32(f.fd), &f.host) != nil {                                            //nolint:gosec // a descriptor
		_ = unix.Close(f.fd) // read-only
		return nil
	}
	return f
}

func (f *feed) close() {
	fdnotifier.RemoveFD(int32(f.fd)) //nolint:gosec // a descriptor
	f.mu.Lock()
	defer f.mu.Unlock()
	_ = unix.Close(f.fd) // read-only
	f.fd = -1
}

// attachShadow adds the shadow watch to a file, with the host's watch descriptor.
func (f *feed) attachShadow(file *watchedFile) {
	w := &vfs.Watch{}
	*private.WatchOwner.Of(w), *private.WatchID.Of(w) = &f.shadow, file.hostID
	private.WatchMask.Of(w).Store(changeEvents &^ (unix.IN_DELETE_SELF | unix.IN_CLOSE_WRITE))
	file.editWatches(func(all map[uint64]*vfs.Watch) { all[shadowOwner] = w })
}

func (d dentry) detachShadow() {
	d.editWatches(func(all map[uint64]*vfs.Watch) { delete(all, shadowOwner) })
}

func (f *feed) onHostEvent(waiter.EventMask) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read()
	f.schedule()
}

func (f *feed) onOwnEvent(waiter.EventMask) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, _ := f.shadow.Read(context.Background(), usermem.BytesIOSequence(f.buffer[:]), vfs.ReadOptions{}) // another task may have read it
	own := parseEvents(f.buffer[:n])
	f.read() // the host has queued its events before gVisor
	for _, e := range own {
		f.backlog.cancel(e)
		f.touched[e.id] = true
	}
	f.schedule()
}

// read empties the host's queue. The caller holds mu.
func (f *feed) read() {
	const longest = unix.SizeofInotifyEvent + unix.NAME_MAX + 1
	for n, now := len(f.buffer), time.Now(); n > len(f.buffer)-longest; {
		n, _ = unix.Read(f.fd, f.buffer[:]) // -1 if it is empty or closed
		for _, e := range parseEvents(f.buffer[:max(n, 0)]) {
			e.at = now
			f.backlog.add(e)
		}
	}
}

// schedule requires mu.
func (f *feed) schedule() {
	if !f.scheduled && len(f.backlog.events) > 0 {
		f.scheduled = true
		time.AfterFunc(max(echoWait-time.Since(f.backlog.events[0].at), 0)+echoWait/10, f.due) // a little later, to deliver in batches
	}
}

// take returns the outside events that have waited long enough, or all.
func (f *feed) take(all bool) []event {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read()
	until := time.Now()
	if !all {
		until, f.scheduled = until.Add(-echoWait), false
	}
	defer f.schedule()
	return f.backlog.take(until)
}

// takeTouched reports whether the guest has changed a file since the last call.
func (f *feed) takeTouched(id int32) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer delete(f.touched, id)
	return f.touched[id]
}
