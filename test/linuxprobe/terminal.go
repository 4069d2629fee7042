package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const terminalFlags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC

// terminal has two blocking descriptors. Linux passes data between them asynchronously, but a read that finds nothing waits for that.
type terminal struct{ master, replica int }

func newTerminal(f flags) terminal {
	t := terminal{master: must(unix.Open("/dev/ptmx", terminalFlags, 0))}
	check(unix.IoctlSetPointerInt(t.master, unix.TIOCSPTLCK, 0))
	t.replica = must(unix.Open(t.path(), terminalFlags, 0))
	t.toggle(f)
	return t
}

// ownTerminal returns a new controlling terminal.
func ownTerminal(f flags) terminal {
	t := newTerminal(f)
	catch(unix.SIGHUP)
	check(unix.IoctlSetInt(t.replica, unix.TIOCSCTTY, 0))
	return t
}

func (t terminal) path() string {
	return fmt.Sprint("/dev/pts/", must(unix.IoctlGetUint32(t.master, unix.TIOCGPTN)))
}

func (t terminal) settings() *unix.Termios { return must(unix.IoctlGetTermios(t.replica, unix.TCGETS)) }

func (t terminal) toggle(f flags) {
	s := t.settings()
	s.Iflag, s.Oflag, s.Lflag = s.Iflag^f.input, s.Oflag^f.output, s.Lflag^f.local
	check(unix.IoctlSetTermios(t.replica, unix.TCSETS, s))
}

// timedTerminal returns a terminal with VMIN and VTIME.
func timedTerminal(minimum, tenths byte) terminal {
	t := newTerminal(flags{local: unix.ICANON})
	s := t.settings()
	s.Cc[unix.VMIN], s.Cc[unix.VTIME] = minimum, tenths
	check(unix.IoctlSetTermios(t.replica, unix.TCSETS, s))
	return t
}

// press types keys and waits for the end of their echo.
func (t terminal) press(keys, echo string) {
	write(t.master, keys)
	for seen := ""; !strings.HasSuffix(seen, echo); {
		seen += string(must(read(t.master, 1)))
	}
	t.toggle(flags{}) // waits until Linux has left the line discipline
}

func (t terminal) screen() []byte { return bytes.Join(drain(t.master), nil) }

func (t terminal) reportAll() { report(fmt.Sprintf("%q", drain(t.replica)), t.screen()) }

func write(fd int, text string) {
	for text != "" {
		text = text[must(unix.Write(fd, []byte(text))):]
	}
}

func read(fd, limit int) ([]byte, error) {
	p := make([]byte, limit)
	n, err := unix.Read(fd, p)
	return p[:max(n, 0)], err
}

// drain returns the results of all reads that do not block.
func drain(fd int) (reads [][]byte) {
	check(unix.SetNonblock(fd, true))
	for p, err := read(fd, 1024); err == nil && len(reads) < 1000; p, err = read(fd, 1024) {
		reads = append(reads, p)
	}
	check(unix.SetNonblock(fd, false))
	return reads
}

func poll(fd int) int16 {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN | unix.POLLOUT | unix.POLLPRI}}
	await(func() bool { return !errors.Is(errorOf(unix.Poll(fds, 0)), unix.EINTR) })
	return fds[0].Revents
}

func terminalProbes() probes {
	return probes{
		"defaults": func() { report(*newTerminal(flags{}).settings()) },
		"timeout":  readTimeout, "minimum": readMinimum, "change-mode": changeMode, "short-reads": shortReads, "flush": flushInput,
		"flow": flowControl, "packets": packets, "new-master": newMaster, "close-master": closeMaster, "close-replica": closeReplica,
		"bulk": bulk, "ioctls": ioctls, "mount": mountTerminals,
	}
}

func readTimeout() {
	report(read(timedTerminal(0, 0).replica, 9))
	start := time.Now()
	report(read(timedTerminal(0, 1).replica, 9))
	report(time.Since(start) > 50*time.Millisecond)
	t := timedTerminal(5, 1)
	t.press("ab", "b")
	report(read(t.replica, 9))
}

func readMinimum() {
	t := timedTerminal(3, 0)
	t.press("ab", "b")
	report(poll(t.replica))
	report(read(t.replica, 1))
	time.AfterFunc(20*time.Millisecond, func() { write(t.master, "cd") })
	report(read(t.replica, 9))
}

func changeMode() {
	t := newTerminal(flags{})
	t.press("a\nb\x04c", "c")
	t.toggle(flags{local: unix.ICANON})
	t.reportAll()
	t.press("d\re", "e")
	t.toggle(flags{local: unix.ICANON})
	t.reportAll()
}

func shortReads() {
	t := newTerminal(flags{})
	t.press("abc\nd\x04\x04e", "e")
	for _, limit := range []int{0, 2, 9, 9, 9} {
		report(poll(t.replica), must(unix.IoctlGetUint32(t.replica, unix.TIOCINQ)), must(read(t.replica, limit)))
	}
	report(poll(t.replica))
}

func flushInput() {
	t := newTerminal(flags{})
	t.press("a\nb", "b")
	check(unix.IoctlSetInt(t.replica, unix.TCFLSH, unix.TCIFLUSH))
	t.reportAll()
	t.press("c\nd", "d")
	check(unix.IoctlSetTermios(t.replica, unix.TCSETSF, t.settings()))
	write(t.master, "e\n")
	t.reportAll()
}

func flowControl() {
	t := newTerminal(flags{})
	try := func(keys string) {
		write(t.master, keys)
		t.reportAll()
		report(poll(t.replica))
	}
	for _, keys := range []string{"\x13", "a", "\x11", "\x13", "\x03"} {
		try(keys)
	}
	t.toggle(flags{input: unix.IXANY})
	try("\x13")
	try("b")
	for _, action := range []int{unix.TCOOFF, unix.TCOON, unix.TCIOFF, unix.TCION, 9} {
		report(unix.IoctlSetInt(t.replica, unix.TCXONC, action))
		try("\x11")
	}
}

func packets() {
	t := newTerminal(flags{local: unix.ECHO})
	check(unix.IoctlSetPointerInt(t.master, unix.TIOCPKT, 1))
	write(t.replica, "a")
	report(t.screen())
	for _, key := range []string{"\x13", "\x11", "\x03"} {
		write(t.master, key)
		t.reportAll()
	}
	t.toggle(flags{input: unix.IXON})
	report(poll(t.master), t.screen())
}

func newMaster() {
	t := terminal{master: must(unix.Open("/dev/ptmx", terminalFlags|unix.O_NONBLOCK, 0))}
	report(errorOf(read(t.master, 1)), poll(t.master), errorOf(unix.Open(t.path(), terminalFlags, 0)))
}

func closeMaster() {
	t := ownTerminal(flags{})
	t.press("a\n", "\n")
	check(unix.Close(t.master))
	report(read(t.replica, 9))
	report(poll(t.replica), errorOf(unix.Write(t.replica, []byte("a"))), errorOf(unix.IoctlGetTermios(t.replica, unix.TCGETS)))
	report(errorOf(os.Open("/dev/tty")), statOf(os.Getpid())[statTTY], unix.IoctlSetInt(newTerminal(flags{}).replica, unix.TIOCSCTTY, 0))
}

func closeReplica() {
	t := newTerminal(flags{})
	write(t.replica, "last")
	check(unix.Close(t.replica))
	report(poll(t.master), t.screen(), errorOf(read(t.master, 9)), poll(t.master))
	must(unix.Open(t.path(), terminalFlags, 0))
	report(poll(t.master))
}

// bulk sends more than the buffers hold, in each direction.
func bulk() {
	t := newTerminal(flags{local: unix.ECHO, output: unix.OPOST})
	var text strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&text, "%300d\n", i)
	}
	for from, to := range map[int]int{t.master: t.replica, t.replica: t.master} {
		go write(from, text.String())
		var got []byte
		for len(got) < text.Len() {
			got = append(got, must(read(to, 4096))...)
		}
		report(string(got) == text.String())
	}
}

func ioctls() {
	t := newTerminal(flags{})
	for _, fd := range []int{t.master, t.replica} {
		for _, command := range []uint{unix.TIOCOUTQ, unix.TIOCGETD, unix.TIOCGEXCL, unix.TIOCGPTLCK, unix.TIOCGPKT, unix.TIOCGPGRP, unix.TIOCGSID, unix.TIOCMGET} {
			report(unix.IoctlGetUint32(fd, command))
		}
		for _, command := range []uint{unix.TCSBRK, unix.TCSBRKP, unix.TIOCNXCL, unix.TIOCNOTTY, unix.TIOCSIG, unix.TCGETS, unix.TCSETS, unix.TIOCSWINSZ} {
			report(unix.IoctlSetInt(fd, command, 1))
		}
		report(errorOf(unix.Seek(fd, 0, 0)), unix.Fsync(fd))
	}
	peer, _, _ := unix.Syscall(unix.SYS_IOCTL, uintptr(t.master), unix.TIOCGPTPEER, terminalFlags)
	report(must(os.Readlink(fmt.Sprint("/proc/self/fd/", peer))) == t.path())
	s := t.settings()
	s.Cflag = unix.B115200 | unix.CS7
	report(unix.IoctlSetTermios(t.master, unix.TCSETS, s), *must(unix.IoctlGetTermios(t.replica, unix.TCGETS2)))
}

// mountTerminals uses its own instance of devpts, as a container does.
func mountTerminals() {
	check(os.Mkdir("pts", 0o700))
	check(unix.Mount("devpts", "pts", "devpts", 0, "newinstance,ptmxmode=0666,mode=0620,gid=5,max=2"))
	defer func() { check(unix.Unmount("pts", unix.MNT_DETACH)) }()
	open := func() (int, error) { return unix.Open("pts/ptmx", terminalFlags, 0) }
	first := must(open())
	report(errorOf(open()), errorOf(open()), stat("pts/0").Mode, stat("pts/0").Gid, stat("pts/1").Rdev, must(os.ReadDir("pts")))
	check(unix.Close(first))
	report(errorOf(os.Stat("pts/0")), must(os.ReadDir("pts")))
	await(func() bool { return errorOf(open()) == nil })
	report(errorOf(os.Stat("pts/0")))
}
