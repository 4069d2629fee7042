package main

import (
	"os"

	"golang.org/x/sys/unix"
)

func jobProbes() probes {
	return probes{
		"keys": signalKeys, "resize": resize, "background": background, "foreground": foreground, "acquire": acquire,
		"stopped-child": stoppedChild, "orphaned": becomeOrphaned, "parent-moves": parentMoves, "orphan-stop": orphanStop,
		"orphan-access": orphanAccess, "leader-exit": leaderExit, "hang-up": hangUp,
	}
}

func (t terminal) inForeground() attributes { return attributes{Foreground: true, Ctty: t.replica} }

// signalKeys presses each key while there is unread input.
func signalKeys() {
	t := ownTerminal(flags{})
	catch(unix.SIGINT, unix.SIGQUIT, unix.SIGTSTP)
	pid := witness(attributes{})
	defer kill(pid)
	for _, key := range []rune{'C', '\\', 'Z'} {
		t.press("line\npartial", "partial")
		t.press(string(key-'@'), "^"+string(key))
		write(t.master, "next\n")
		t.reportAll()
		report(received(pid))
	}
}

func resize() {
	t := ownTerminal(flags{})
	pid := witness(t.inForeground())
	defer kill(pid)
	for _, size := range []unix.Winsize{{}, {Row: 5, Col: 7}} {
		check(unix.IoctlSetWinsize(t.master, unix.TIOCSWINSZ, &size))
		report(received(pid), *must(unix.IoctlGetWinsize(t.replica, unix.TIOCGWINSZ)))
	}
}

func background() {
	t, job := ownTerminal(flags{}), attributes{Setpgid: true}
	t.press("a\nb\n", "b\r\n")
	report(shell(job, t.replica, "read x"), shell(job, t.replica, "trap '' TTIN; read x"), shell(job, t.replica, "echo 1"))
	t.toggle(flags{local: unix.TOSTOP})
	report(shell(job, t.replica, "echo 2"), shell(job, t.replica, "trap '' TTOU; echo 3"))
	t.reportAll()
}

func foreground() {
	t := ownTerminal(flags{})
	pid := start(t.inForeground(), t.replica, "cat")
	for _, fd := range []int{t.master, t.replica} {
		group, err := unix.IoctlGetUint32(fd, unix.TIOCGPGRP)
		report(int(group) == pid, err)
	}
	write(t.master, "\x1a")
	report(wait(pid))
	check(unix.Kill(pid, unix.SIGCONT))
	write(t.master, "\x03")
	report(wait(pid), int(must(unix.IoctlGetUint32(t.replica, unix.TIOCGPGRP))) == pid)
}

// acquire opens two terminals. Only the first becomes the controlling terminal.
func acquire() {
	catch(unix.SIGHUP)
	report(errorOf(os.Open("/dev/tty")))
	first, second := newTerminal(flags{}), newTerminal(flags{})
	must(unix.Open(first.path(), unix.O_RDWR, 0))
	must(unix.Open(second.path(), unix.O_RDWR, 0))
	report(unix.IoctlSetInt(second.replica, unix.TIOCSCTTY, 0))
	write(must(unix.Open("/dev/tty", unix.O_RDWR, 0)), "here")
	report(first.screen(), second.screen(), unix.IoctlSetInt(first.replica, unix.TIOCNOTTY, 0), errorOf(os.Open("/dev/tty")))
}

// stoppedChild lets a member leave a group that has always been orphaned.
func stoppedChild() {
	pid := witness(attributes{})
	defer kill(pid)
	stop(pid)
	report(shell(attributes{}, 0, ":"), received(pid), statOf(pid)[statState])
}

func becomeOrphaned() {
	for _, placement := range []string{"same", "own"} {
		for _, prepare := range []func(int){stop, func(int) {}} {
			p := startParent(attributes{Setpgid: true}, placement)
			prepare(p.child)
			p.exit()
			await(func() bool { return statOf(p.child)[statState] != "T" })
			report(received(p.child))
			kill(p.child)
		}
	}
	check(unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
	p := startParent(attributes{}, "own")
	defer kill(p.child)
	stop(p.child)
	p.exit()
	report("adopted", received(p.child))
}

func parentMoves() {
	for _, command := range []string{"setpgid", "setsid"} {
		p := startParent(attributes{}, "own")
		stop(p.child)
		report(p.do(command), received(p.child))
		kill(p.child)
	}
}

// orphanStop suspends processes that no shell would continue.
func orphanStop() {
	for _, attr := range []attributes{{Setsid: true}, {Setpgid: true}} {
		report(shell(attr, 0, "kill -TSTP $$"), shell(attr, 0, "kill -TTIN 0"), shell(attr, 0, "trap 'exit 3' TSTP; kill -TSTP 0"))
	}
	t := newTerminal(flags{})
	pid := start(attributes{Setsid: true, Setctty: true}, t.replica, "cat")
	write(t.master, "\x1a\x04")
	report(wait(pid))
}

func orphanAccess() {
	t := ownTerminal(flags{local: unix.TOSTOP})
	t.press("a\n", "\n")
	defer kill(witness(t.inForeground()))
	report(errorOf(read(t.replica, 1)), errorOf(unix.Write(t.replica, []byte("a"))), unix.IoctlSetTermios(t.replica, unix.TCSETS, t.settings()))
	report(unix.IoctlSetInt(t.replica, unix.TCFLSH, unix.TCIFLUSH), unix.IoctlSetPointerInt(t.replica, unix.TIOCSPGRP, os.Getpid()))
}

func leaderExit() {
	p := startParent(attributes{Setsid: true}, newTerminal(flags{}).path())
	defer kill(p.child)
	kill(p.pid)
	report(wait(p.pid), received(p.child), statOf(p.child)[statTTY])
}

func hangUp() {
	t := newTerminal(flags{})
	p := startParent(attributes{Setsid: true}, t.path())
	defer kill(p.child)
	check(unix.Close(t.master))
	report(p.do("signal"), received(p.child))
	p.exit()
	report(received(p.child))
}
