package pty

import (
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/marshal"
	"gvisor.dev/gvisor/pkg/marshal/primitive"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/kernfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/usermem"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/jobs"
)

// request is a call of ioctl. ioctl_tty(2) describes the commands.
type request struct {
	*file
	task    *kernel.Task
	command uint32
	arg     arch.SyscallArgument
}

func (f *file) Ioctl(ctx context.Context, _ usermem.IO, _ uintptr, args arch.SyscallArguments) (uintptr, error) {
	r := request{f, kernel.TaskFromContext(ctx), args[1].Uint(), args[2]}
	switch hungUp := f.terminal.isHungUp(); {
	case r.task == nil, hungUp && r.command == unix.TIOCSPGRP:
		return 0, linuxerr.ENOTTY
	case hungUp:
		return 0, linuxerr.EIO
	case r.command == unix.TIOCGPTPEER && f.isMaster():
		return r.openPeer()
	}
	if result := get(f.terminal, r.query); result != nil {
		_, err := result.CopyOut(r.task, r.arg.Pointer())
		return 0, err
	}
	return 0, r.change()
}

func integer[T ~int | ~int32 | ~uint32](n T) marshal.Marshallable {
	return primitive.AllocateInt32(int32(n))
}

// query returns the result of a command that only reads, or nil. It requires terminal.mu.
func (r request) query() marshal.Marshallable {
	t := r.terminal
	switch r.command {
	case unix.TCGETS:
		s := t.line.Termios()
		return new(s.ToTermios())
	case unix.TCGETS2:
		return new(t.line.Termios())
	case unix.TIOCGWINSZ:
		return new(t.size)
	case unix.TIOCINQ:
		if r.isMaster() {
			return integer(t.line.OutputLen())
		}
		return integer(t.line.InputLen())
	case unix.TIOCOUTQ, unix.TIOCGETD:
		return integer(0)
	case unix.TIOCGEXCL:
		return integer(when(t.exclusive, 1))
	case unix.TIOCGDEV:
		return integer(t.tty.DeviceID())
	case unix.TIOCGPTN:
		return when(r.isMaster(), integer(t.tty.Index()))
	case unix.TIOCGPTLCK:
		return when(r.isMaster(), integer(when(t.locked, 1)))
	case unix.TIOCGPKT:
		return when(r.isMaster(), integer(when(t.line.Packet(), 1)))
	case unix.TIOCGPGRP:
		id := jobs.ForegroundID(t.tty, r.task.PIDNamespace())
		return when(r.isMaster() || r.task.ThreadGroup().TTY() == t.tty, integer(id))
	case unix.TIOCGSID:
		id, err := r.task.ThreadGroup().SessionID(t.tty, !r.isMaster())
		return when(err == nil, integer(id))
	}
	return nil
}

func (r request) change() error {
	t := r.terminal
	switch r.command {
	case unix.TCSETS, unix.TCSETSW, unix.TCSETSF, unix.TCSETS2, unix.TCSETSW2, unix.TCSETSF2:
		return r.inForeground(r.setTermios)
	case unix.TCFLSH:
		return r.inForeground(r.flush)
	case unix.TCXONC:
		return r.inForeground(r.flow)
	case unix.TCSBRK, unix.TCSBRKP, unix.TIOCSBRK, unix.TIOCCBRK: // output is always drained, and a pseudoterminal has no break
		return r.checkAccess(r.task, linux.SIGTTOU)
	case unix.TIOCSWINSZ:
		return r.resize()
	case unix.TIOCEXCL, unix.TIOCNXCL:
		if !r.isMaster() {
			t.update(func() { t.exclusive = r.command == unix.TIOCEXCL })
		}
		return nil
	case unix.TIOCSCTTY:
		return t.control(r.task, r.arg.Int() == 1, r.fd.IsReadable())
	case unix.TIOCNOTTY:
		return r.task.ThreadGroup().ReleaseControllingTTY(r.task, t.tty)
	case unix.TIOCSPGRP, unix.TIOCSETD, unix.TIOCSPTLCK, unix.TIOCPKT:
		return r.setInteger()
	case unix.TIOCSIG:
		return r.signal(linux.Signal(r.arg.Int()))
	case unix.TIOCSTI:
		return linuxerr.EIO // as with dev.tty.legacy_tiocsti=0
	}
	return linuxerr.ENOTTY
}

func (r request) inForeground(change func() error) error {
	if err := r.checkAccess(r.task, linux.SIGTTOU); err != nil {
		return err
	}
	return change()
}

func (r request) setTermios() (err error) {
	t := r.terminal
	s := get(t, t.line.Termios)
	switch r.command {
	case unix.TCSETS, unix.TCSETSW, unix.TCSETSF:
		var short linux.Termios
		_, err = short.CopyIn(r.task, r.arg.Pointer())
		s.FromTermios(short)
	default:
		_, err = s.CopyIn(r.task, r.arg.Pointer())
	}
	if err != nil {
		return err
	}
	t.update(func() {
		if r.command == unix.TCSETSF || r.command == unix.TCSETSF2 {
			t.line.FlushInput()
		}
		t.line.SetTermios(s)
	})
	return nil
}

func (r request) flush() error {
	t := r.terminal
	received, sent := t.line.FlushInput, t.line.FlushOutput
	if r.isMaster() {
		received, sent = t.line.DropOutput, t.line.FlushWaiting
	}
	switch r.arg.Int() {
	case unix.TCIFLUSH:
		t.update(received)
	case unix.TCOFLUSH:
		t.update(sent)
	case unix.TCIOFLUSH:
		t.update(func() { received(); sent() })
	default:
		return linuxerr.EINVAL
	}
	return nil
}

func (r request) flow() error {
	t := r.terminal
	suspend, send, keys := t.line.SuspendOutput, t.line.WriteOutput, get(t, t.line.Termios).ControlCharacters
	if r.isMaster() {
		suspend, send, keys = t.line.SuspendInput, t.line.WriteInput, linux.DefaultControlCharacters
	}
	var key byte
	switch action := r.arg.Int(); action {
	case unix.TCOOFF, unix.TCOON:
		t.update(func() { suspend(action == unix.TCOOFF) })
	case unix.TCIOFF:
		key = keys[linux.VSTOP]
	case unix.TCION:
		key = keys[linux.VSTART]
	default:
		return linuxerr.EINVAL
	}
	if key != 0 {
		t.update(func() { send([]byte{key}) })
	}
	return nil
}

func (r request) resize() error {
	var size linux.Winsize
	if _, err := size.CopyIn(r.task, r.arg.Pointer()); err != nil {
		return err
	}
	t := r.terminal
	t.update(func() {
		if size != t.size {
			t.size = size
			jobs.Signal(t.tty, linux.SIGWINCH)
		}
	})
	return nil
}

// setInteger handles the commands whose argument points to an int.
func (r request) setInteger() error {
	var n int32
	if _, err := primitive.CopyInt32In(r.task, r.arg.Pointer(), &n); err != nil {
		return err
	}
	switch t := r.terminal; {
	case r.command == unix.TIOCSPGRP:
		return r.setForeground(kernel.ProcessGroupID(n))
	case r.command == unix.TIOCSETD:
		return when[error](n != 0, linuxerr.EINVAL)
	case !r.isMaster():
		return linuxerr.ENOTTY
	case r.command == unix.TIOCPKT:
		t.update(func() { t.line.SetPacket(n != 0) })
	default:
		t.update(func() { t.locked = n != 0 })
	}
	return nil
}

func (r request) setForeground(id kernel.ProcessGroupID) error {
	switch err := jobs.CheckAccess(r.task, r.terminal.tty, linux.SIGTTOU); {
	case linuxerr.Equals(linuxerr.EIO, err):
		return linuxerr.ENOTTY
	case err != nil:
		return err
	}
	return r.task.ThreadGroup().SetForegroundProcessGroupID(r.task, r.terminal.tty, id)
}

func (r request) signal(sig linux.Signal) error {
	switch {
	case !r.isMaster():
		return linuxerr.ENOTTY
	case sig != linux.SIGINT && sig != linux.SIGQUIT && sig != linux.SIGTSTP:
		return linuxerr.EINVAL
	}
	jobs.Signal(r.terminal.tty, sig)
	return nil
}

// openPeer opens the replica, whatever its mode. It fails on a bind mount of ptmx, and callers then open the replica by name.
func (r request) openPeer() (uintptr, error) {
	root, ok := r.fd.Mount().Root().Impl().(*kernfs.Dentry)
	if !ok || root.Inode() != r.device.dir {
		return 0, linuxerr.ENODEV
	}
	entry, err := root.WalkDentryTree(r.task, r.task.Kernel().VFS(), fspath.Parse(r.terminal.name()))
	if err != nil {
		return 0, err
	}
	defer entry.DecRef(r.task)
	path := vfs.MakeVirtualDentry(r.fd.Mount(), entry.VFSDentry())
	flags := r.arg.Uint() & (linux.O_ACCMODE | linux.O_NOCTTY | linux.O_NONBLOCK)
	if domain := r.task.LandlockDomain(); domain != nil {
		if err := domain.CheckOpenAccessFS(r.task, path, false, &vfs.OpenOptions{Flags: flags}, nil); err != nil {
			return 0, err
		}
	}
	peer, err := r.terminal.openReplica(r.task, path, flags)
	if err != nil {
		return 0, err
	}
	defer peer.DecRef(r.task)
	fd, err := r.task.NewFDFrom(0, peer, kernel.FDFlags{CloseOnExec: r.arg.Uint()&linux.O_CLOEXEC != 0})
	return uintptr(fd), err //nolint:gosec // a descriptor
}
