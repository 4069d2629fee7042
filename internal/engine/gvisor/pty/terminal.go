package pty

import (
	"strconv"
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/jobs"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/ldisc"
)

const hangUpEvents = waiter.ReadableEvents | waiter.WritableEvents | waiter.EventErr | waiter.EventHUp

// terminal is a pair of a master and a replica. It implements kernel.TTYOperations.
type terminal struct {
	tty                       *kernel.TTY
	replica                   *device
	masterQueue, replicaQueue waiter.Queue

	mu        sync.Mutex `state:"nosave"`
	line      *ldisc.Discipline
	size      linux.Winsize
	replicas  int  // open files of the replica
	deserted  bool // the last of them was closed
	hungUp    bool // the master was closed
	locked    bool // unlockpt has not been called
	exclusive bool
}

func newTerminal(dir *directory, number uint32) *terminal {
	t := &terminal{line: ldisc.New(), locked: true}
	t.replica, t.tty = &device{dir: dir, terminal: t}, kernel.NewTTY(number, t)
	t.tty.SetDeviceID(linux.UNIX98_PTY_REPLICA_MAJOR, number)
	return t
}

func (t *terminal) name() string { return strconv.Itoa(int(t.tty.Index())) }

// get calls read with t.mu held.
func get[T any](t *terminal, read func() T) T {
	t.mu.Lock()
	defer t.mu.Unlock()
	return read()
}

func (t *terminal) isHungUp() bool { return get(t, func() bool { return t.hungUp }) }

// update calls change with t.mu held, and applies the effects. Signals are sent before a process can read the input that follows them.
func (t *terminal) update(change func()) {
	t.mu.Lock()
	change()
	e := t.line.TakeEffects()
	e.Input = e.Input && t.line.Readable() > 0
	linux.ForEachSignal(e.Signals, func(sig linux.Signal) { jobs.Signal(t.tty, sig) })
	t.mu.Unlock()
	if mask := events(e.Output, e.InputSpace) | when(e.Status, waiter.ReadableEvents|waiter.EventPri); mask != 0 {
		t.masterQueue.Notify(mask)
	}
	if mask := events(e.Input, e.OutputSpace); mask != 0 {
		t.replicaQueue.Notify(mask)
	}
}

func events(readable, writable bool) waiter.EventMask {
	return when(readable, waiter.ReadableEvents) | when(writable, waiter.WritableEvents)
}

// when returns v if the condition is true, and otherwise zero.
func when[T any](condition bool, v T) (zero T) {
	if condition {
		return v
	}
	return zero
}

func (*terminal) IncRef() {}

func (*terminal) DecRef(context.Context) {}

// OpenTTY opens the terminal as /dev/tty.
func (t *terminal) OpenTTY(ctx context.Context, mount *vfs.Mount, at *vfs.Dentry, opts vfs.OpenOptions) (*vfs.FileDescription, error) {
	if t.isHungUp() {
		return nil, linuxerr.ENXIO
	}
	return t.openReplica(ctx, vfs.MakeVirtualDentry(mount, at), opts.Flags)
}

func (t *terminal) openReplica(ctx context.Context, path vfs.VirtualDentry, flags uint32) (*vfs.FileDescription, error) {
	if err := t.addReplica(auth.CredentialsFromContext(ctx)); err != nil {
		return nil, err
	}
	f, err := newFile(ctx, t.replica, t, path, flags)
	if task, ok := ctx.(*kernel.Task); ok && err == nil && flags&linux.O_NOCTTY == 0 && f.IsReadable() {
		_ = t.control(task, false, true) // succeeds only for a session leader without a terminal
	}
	return f, err
}

func (t *terminal) addReplica(creds *auth.Credentials) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.hungUp, t.locked:
		return linuxerr.EIO
	case t.exclusive && !creds.HasRootCapability(linux.CAP_SYS_ADMIN):
		return linuxerr.EBUSY
	}
	t.replicas++
	t.deserted = false
	return nil
}

// control makes t the controlling terminal of a task's session.
func (t *terminal) control(task *kernel.Task, steal, readable bool) error {
	p := task.ThreadGroup()
	if old := p.TTY(); old != nil && old != t.tty && old.DeviceID() != 0 {
		return linuxerr.EPERM
	}
	if p.SetControllingTTY(task, t.tty, steal, readable) != nil {
		return linuxerr.EPERM // Linux has no other error
	}
	return nil
}

func (t *terminal) closeReplica() {
	t.mu.Lock()
	t.replicas--
	t.deserted = t.replicas == 0
	last, hungUp := t.deserted, t.hungUp
	t.mu.Unlock()
	switch {
	case last && hungUp:
		t.replica.dir.remove(t)
	case last:
		t.masterQueue.Notify(waiter.ReadableEvents | waiter.EventHUp)
	}
}

// closeMaster hangs up. The session keeps the terminal until its leader exits, but without a device number, so that it appears to have none.
func (t *terminal) closeMaster() {
	t.mu.Lock()
	t.hungUp = true
	t.line.FlushInput()
	t.line.DropOutput()
	t.tty.SetDeviceID(0, 0)
	jobs.HangUp(t.tty)
	unused := t.replicas == 0
	t.mu.Unlock()
	t.replicaQueue.Notify(hangUpEvents)
	if unused {
		t.replica.dir.remove(t)
	}
}
