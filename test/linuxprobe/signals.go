package main

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

func signalProbes() probes {
	return probes{
		"defaults": defaultActions, "continue": stopAndContinue, "queue": signalQueue, "watchpoint": watchpoint, "fifo": restartedOpen,
		"errors": func() { report(unix.Kill(os.Getpid(), 65), unix.Kill(1<<30, 0), unix.Kill(-1<<30, unix.SIGTSTP)) },
		"permission": func() {
			check(unix.Setuid(1234))
			report(unix.Kill(os.Getppid(), 0))
		},
		"pipe": func() {
			var ends [2]int
			check(unix.Pipe(ends[:]))
			check(unix.Close(ends[0]))
			report(shell(attributes{}, ends[1], "echo"), errorOf(unix.Write(ends[1], []byte("a"))))
		},
		"pidfd": func() {
			pid := sleeper(attributes{})
			fd := must(unix.PidfdOpen(pid, 0))
			report(poll(fd), unix.PidfdSendSignal(fd, unix.SIGTERM, nil, 0), wait(pid), unix.PidfdSendSignal(fd, 0, nil, 0))
		},
		"input": func() {
			t, got := newTerminal(flags{}), catch(unix.SIGIO)
			must(unix.FcntlInt(uintptr(t.replica), unix.F_SETOWN, os.Getpid()))
			must(unix.FcntlInt(uintptr(t.replica), unix.F_SETFL, unix.O_ASYNC))
			write(t.master, "\n")
			report(<-got)
		},
	}
}

// defaultActions omits the signals that dump core, which the host may pass to a crash reporter.
func defaultActions() {
	for _, name := range []string{"HUP", "KILL", "USR1", "ALRM", "TERM", "CHLD", "CONT", "STOP", "TTOU", "URG", "VTALRM", "WINCH", "IO", "PWR"} {
		report(shell(attributes{Setpgid: true}, 0, fmt.Sprintf("kill -%d $$", unix.SignalNum("SIG"+name))))
	}
}

func stopAndContinue() {
	pid := sleeper(attributes{})
	for _, sig := range []unix.Signal{unix.SIGSTOP, unix.SIGCONT, unix.SIGSTOP, unix.SIGKILL} {
		var info unix.Siginfo
		check(unix.Kill(pid, sig))
		check(unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WSTOPPED|unix.WCONTINUED, nil))
		report(info.Signo, info.Code)
	}
}

// restartedOpen interrupts the open of a FIFO with signals whose handler has SA_RESTART, as Go's runtime does to runc.
func restartedOpen() {
	runtime.LockOSThread()
	check(unix.Mkfifo("fifo", 0o600))
	go func(thread int) {
		for range 20 {
			check(unix.Tgkill(os.Getpid(), thread, unix.SIGURG))
			_, _ = unix.Poll(nil, 5)
		}
		must(unix.Open("fifo", unix.O_RDWR, 0))
	}(unix.Gettid())
	report(errorOf(unix.Open("fifo", unix.O_RDONLY, 0)))
}

// signalQueue shows that only real-time signals are queued, and in which order signals arrive.
func signalQueue() {
	var set unix.Sigset_t
	for _, sig := range []unix.Signal{41, 40, unix.SIGUSR2, 40, unix.SIGUSR1, unix.SIGUSR1} {
		set.Val[0] |= 1 << (sig - 1)
		check(unix.PthreadSigmask(unix.SIG_BLOCK, &set, nil))
		check(unix.Tgkill(os.Getpid(), unix.Gettid(), sig))
	}
	fd := must(unix.Signalfd(-1, &set, unix.SFD_NONBLOCK))
	for info, err := read(fd, 128); err == nil; info, err = read(fd, 128) {
		report(info[0])
	}
}

// watchpoint reports whether the kernel keeps a watchpoint that it has accepted.
func watchpoint() {
	kept, err := setWatchpoint()
	report(kept || err != nil)
}

func setWatchpoint() (kept bool, err error) {
	const address, control, watchRegisters = 848, 904, 0x403 // DR0 and DR7 in struct user, and NT_ARM_HW_WATCH
	pid := sleeper(attributes{Ptrace: true})
	defer kill(pid)
	wait(pid)
	if runtime.GOARCH == "arm64" {
		return true, getRegisters(pid, watchRegisters)
	}
	must(unix.PtracePokeUser(pid, address, []byte{1: 0x10, 7: 0}))
	_, err = unix.PtracePokeUser(pid, control, []byte{0: 1, 2: 1, 7: 0})
	got := make([]byte, 8)
	must(unix.PtracePeekUser(pid, control, got))
	return got[0] == 1, err
}
