package pty

import (
	"cmp"
	"time"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/usermem"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/jobs"
)

// inputChunk limits the keys that are processed at a time. One key can reprint a whole line, and the writer must remain interruptible.
const inputChunk = 4096

// file is an open master or replica.
type file struct {
	vfs.FileDescriptionDefaultImpl
	vfs.LockFD
	fd       vfs.FileDescription
	device   *device
	terminal *terminal
}

// newFile returns a file for an end that already counts as open.
func newFile(ctx context.Context, d *device, t *terminal, path vfs.VirtualDentry, flags uint32) (*vfs.FileDescription, error) {
	f := &file{device: d, terminal: t}
	f.Init(&d.locks)
	opts := &vfs.FileDescriptionOptions{SpecialFile: true, DenyPRead: true, DenyPWrite: true}
	if err := f.fd.Init(f, flags, auth.CredentialsFromContext(ctx), path.Mount(), path.Dentry(), opts); err != nil {
		f.Release(ctx)
		return nil, err
	}
	return &f.fd, nil
}

func (f *file) isMaster() bool { return f.device.terminal == nil }

func (f *file) Release(context.Context) {
	if f.isMaster() {
		f.terminal.closeMaster()
	} else {
		f.terminal.closeReplica()
	}
}

func (f *file) Stat(ctx context.Context, opts vfs.StatOptions) (linux.Statx, error) {
	return f.device.Stat(ctx, f.fd.Mount().Filesystem(), opts)
}

func (f *file) SetStat(ctx context.Context, opts vfs.SetStatOptions) error {
	return f.device.SetStat(ctx, f.fd.Mount().Filesystem(), auth.CredentialsFromContext(ctx), opts)
}

func (f *file) StatFS(ctx context.Context) (linux.Statfs, error) { return f.device.StatFS(ctx, nil) }

func (f *file) queue() *waiter.Queue {
	if f.isMaster() {
		return &f.terminal.masterQueue
	}
	return &f.terminal.replicaQueue
}

func (*file) Epollable() bool { return true }

func (f *file) EventRegister(e *waiter.Entry) error {
	f.queue().EventRegister(e)
	return nil
}

func (f *file) EventUnregister(e *waiter.Entry) { f.queue().EventUnregister(e) }

func (f *file) Readiness(mask waiter.EventMask) waiter.EventMask {
	t := f.terminal
	t.mu.Lock()
	defer t.mu.Unlock()
	mask |= waiter.EventErr | waiter.EventHUp
	if f.isMaster() {
		status := when(t.line.HasStatus(), waiter.ReadableEvents|waiter.EventPri)
		return mask & (events(t.line.OutputLen() > 0, t.line.InputSpace() > 0) | status | when(t.deserted, waiter.EventHUp))
	}
	return mask & (events(t.line.InputReady(), t.line.OutputSpace() > 0) | when(t.hungUp, hangUpEvents))
}

// checkAccess applies job control to the replica.
func (f *file) checkAccess(ctx context.Context, sig linux.Signal) error {
	if task, ok := ctx.(*kernel.Task); ok && !f.isMaster() {
		return jobs.CheckAccess(task, f.terminal.tty, sig)
	}
	return nil
}

func (f *file) Read(ctx context.Context, dst usermem.IOSequence, _ vfs.ReadOptions) (int64, error) {
	if dst.NumBytes() == 0 || f.terminal.isHungUp() {
		return 0, nil
	}
	read := f.readInput
	if f.isMaster() {
		read = f.readOutput
	}
	p, err := read(ctx, dst)
	if len(p) == 0 {
		return 0, err
	}
	n, err := dst.CopyOut(ctx, p)
	return int64(n), err
}

func (f *file) readOutput(_ context.Context, dst usermem.IOSequence) (p []byte, err error) {
	t := f.terminal
	t.update(func() {
		switch p = t.line.ReadOutput(int(dst.NumBytes())); {
		case p != nil:
		case t.deserted:
			err = linuxerr.EIO
		default:
			err = linuxerr.ErrWouldBlock
		}
	})
	return p, err
}

func (f *file) readInput(ctx context.Context, dst usermem.IOSequence) ([]byte, error) {
	if err := f.checkAccess(ctx, linux.SIGTTIN); err != nil {
		return nil, err
	}
	t, limit := f.terminal, int(dst.NumBytes())
	minimum, timeout := 1, time.Duration(0)
	if s := get(t, t.line.Termios); !s.LEnabled(linux.ICANON) {
		minimum, timeout = min(int(s.ControlCharacters[linux.VMIN]), limit), time.Duration(s.ControlCharacters[linux.VTIME])*time.Second/10
	}
	need := when(minimum > 0 || timeout > 0, 1)
	// A read into a pipe holds that pipe's lock, so it leaves the waiting to its caller.
	if task, ok := ctx.(*kernel.Task); ok && need > 0 && f.fd.StatusFlags()&linux.O_NONBLOCK == 0 && dst.IO == task.MemoryManager() {
		return t.awaitInput(task, minimum, limit, timeout)
	}
	p, _, err := t.takeInput(need, limit)
	return p, err
}

// takeInput reads if at least need bytes are readable.
func (t *terminal) takeInput(need, limit int) (p []byte, readable int, err error) {
	t.update(func() {
		switch readable = t.line.Readable(); {
		case t.hungUp:
			err = linuxerr.EIO
		case readable < need:
			err = linuxerr.ErrWouldBlock
		default:
			p = t.line.ReadInput(limit)
		}
	})
	return p, readable, err
}

// awaitInput is a blocking read. With a minimum, the timeout limits the time between bytes, and otherwise the whole read.
// The bytes stay in the terminal meanwhile, so that a checkpoint can restart the call.
func (t *terminal) awaitInput(task *kernel.Task, minimum, limit int, timeout time.Duration) ([]byte, error) {
	entry, woken := waiter.NewChannelEntry(waiter.ReadableEvents)
	t.replicaQueue.EventRegister(&entry)
	defer t.replicaQueue.EventUnregister(&entry)
	for need, seen, left := max(minimum, 1), 0, timeout; ; {
		p, readable, err := t.takeInput(need, limit)
		if !linuxerr.Equals(linuxerr.ErrWouldBlock, err) {
			return p, err
		}
		if readable != seen {
			seen, left = readable, timeout
		}
		switch left, err = task.BlockWithTimeout(woken, timeout > 0 && (minimum == 0 || seen > 0), left); {
		case linuxerr.Equals(linuxerr.ETIMEDOUT, err):
			need = min(minimum, 1)
		case err != nil:
			return nil, err
		case task.Interrupted(): // the input after a Ctrl-C is for the next program
			return nil, linuxerr.ErrInterrupted
		}
	}
}

func (f *file) Write(ctx context.Context, src usermem.IOSequence, _ vfs.WriteOptions) (total int64, err error) {
	t := f.terminal
	if t.isHungUp() {
		return 0, linuxerr.EIO
	}
	if s := get(t, t.line.Termios); s.LEnabled(linux.TOSTOP) {
		err = f.checkAccess(ctx, linux.SIGTTOU)
	}
	for err == nil && total < src.NumBytes() {
		if total > 0 && ctx.Interrupted() {
			return total, linuxerr.ErrInterrupted
		}
		var n int
		n, err = f.writeSome(ctx, src.DropFirst64(total))
		total += int64(n)
	}
	return total, err
}

func (f *file) writeSome(ctx context.Context, src usermem.IOSequence) (int, error) {
	t := f.terminal
	space, write, limit := t.line.OutputSpace, t.line.WriteOutput, int(src.NumBytes())
	if f.isMaster() {
		space, write, limit = t.line.InputSpace, t.line.WriteInput, min(limit, inputChunk)
	}
	p := make([]byte, min(limit, get(t, space)))
	if len(p) == 0 {
		return 0, linuxerr.ErrWouldBlock
	}
	copied, err := src.CopyIn(ctx, p)
	n := 0
	t.update(func() { n = write(p[:copied]) })
	if n < len(p) {
		err = cmp.Or(err, error(linuxerr.ErrWouldBlock))
	}
	return n, err
}
