package main

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// hold runs the probes whose state has to survive a pause. Each prepares its state and returns a function that reports.
func hold() {
	held := probes{"terminal": holdTerminal(), "reader": holdReader(), "session": holdSession(), "orphan": holdOrphan(), "file": holdFile(), "clocks": holdClocks()}
	create("held")
	for errorOf(os.Stat("resumed")) != nil {
		<-time.After(50 * time.Millisecond)
	}
	for name, finish := range held {
		report("pause/" + name + ":")
		finish()
		printLine("")
	}
}

func holdTerminal() func() {
	t, closed := newTerminal(flags{input: unix.IUTF8}), newTerminal(flags{})
	check(unix.Close(closed.master))
	check(unix.IoctlSetWinsize(t.master, unix.TIOCSWINSZ, &unix.Winsize{Row: 5}))
	t.press("line\n\x04a\té", "é")
	write(t.replica, "unread")
	check(unix.IoctlSetInt(t.replica, unix.TCXONC, unix.TCOOFF))
	return func() {
		report(poll(t.replica), poll(closed.replica), *must(unix.IoctlGetWinsize(t.replica, unix.TIOCGWINSZ)), errorOf(os.Stat(t.path())))
		check(unix.IoctlSetInt(t.replica, unix.TCXONC, unix.TCOON))
		write(t.master, "\x7f\x7f\n")
		t.reportAll()
	}
}

func holdReader() func() {
	t := timedTerminal(3, 0)
	t.press("a", "a")
	pid := start(attributes{Setsid: true, Setctty: true}, t.replica, "cat")
	return func() {
		write(t.master, "bcd")
		for range len("bcd" + "abcd") { // the echo and the copy, in any order
			must(read(t.master, 1))
		}
		write(t.master, "\x03")
		report(wait(pid))
	}
}

func holdSession() func() {
	t := newTerminal(flags{})
	p := startParent(attributes{Setsid: true}, t.path())
	return func() {
		defer kill(p.child)
		t.press("\x03", "^C")
		p.exit()
		report(received(p.child))
	}
}

func holdOrphan() func() {
	p := startParent(attributes{Setsid: true}, "own")
	stop(p.child)
	return func() {
		defer kill(p.child)
		report(statOf(p.child)[statState], received(p.child))
		p.exit()
		report(received(p.child))
	}
}

func holdFile() func() {
	check(unix.Close(sparse()))
	m, before := mapShared(create("mapped")), stat("f")
	check(unix.UtimesNano("mapped", make([]unix.Timespec, 2)))
	return func() {
		m[1] = 'x'
		report(stat("f") == before, unix.Munmap(m), stat("mapped").Mtim.Sec > 0, must(os.ReadFile("mapped")))
	}
}

func holdClocks() func() {
	before := map[int32]time.Duration{}
	for _, clock := range []int32{unix.CLOCK_MONOTONIC, unix.CLOCK_BOOTTIME, unix.CLOCK_PROCESS_CPUTIME_ID} {
		before[clock] = now(clock)
	}
	return func() {
		for clock, then := range before {
			report(now(clock) >= then)
		}
	}
}
