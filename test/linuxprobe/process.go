package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

type attributes = syscall.SysProcAttr

// start starts a program with fd as its standard input and output.
func start(attr attributes, fd int, args ...string) int {
	null := must(unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0))
	files := []uintptr{uintptr(fd), uintptr(fd), uintptr(null)}
	return must(syscall.ForkExec(must(exec.LookPath(args[0])), args, &syscall.ProcAttr{Env: os.Environ(), Files: files, Sys: &attr}))
}

func sleeper(attr attributes) int { return start(attr, 0, "sleep", "900") }

// witness starts a process that blocks all signals. Its pending signals show immediately what was sent, and what was not.
func witness(attr attributes) int {
	var all, old unix.Sigset_t
	all.Val[0] = 1<<31 - 1
	check(unix.PthreadSigmask(unix.SIG_BLOCK, &all, &old))
	defer func() { check(unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)) }()
	return sleeper(attr)
}

// received returns a witness's pending signals, except SIGCONT.
func received(pid int) (signals []unix.Signal) {
	set := must(strconv.ParseUint(statusOf(pid)["ShdPnd"], 16, 64))
	for sig := unix.SIGHUP; sig <= unix.SIGSYS; sig++ {
		if set&(1<<(sig-1)) != 0 && sig != unix.SIGCONT {
			signals = append(signals, sig)
		}
	}
	return signals
}

func kill(pid int) { _ = unix.Kill(pid, unix.SIGKILL) } // it may have exited

func stop(pid int) {
	check(unix.Kill(pid, unix.SIGSTOP))
	await(func() bool { return statOf(pid)[statState] == "T" })
}

// wait describes how a child exits or stops.
func wait(pid int) string {
	var status unix.WaitStatus
	must(unix.Wait4(pid, &status, unix.WUNTRACED, nil))
	switch {
	case status.Signaled():
		return "killed by " + unix.SignalName(status.Signal())
	case status.Stopped():
		return "stopped by " + unix.SignalName(status.StopSignal())
	}
	return fmt.Sprint("exit ", status.ExitStatus())
}

// shell runs a script until it exits or stops.
func shell(attr attributes, fd int, script string) string {
	pid := start(attr, fd, "sh", "-c", script)
	result := wait(pid)
	if strings.HasPrefix(result, "stopped") {
		kill(pid)
	}
	return result
}

// parent is a child process with a witness as its own child.
type parent struct{ pid, child, socket int }

// startParent starts a parent. placement is "same" or "own" for the group of its child, or the path of a terminal with the child in the foreground.
func startParent(attr attributes, placement string) parent {
	pair := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0))
	pid := start(attr, pair[1], must(os.Executable()), "parent", placement)
	check(unix.Close(pair[1]))
	return parent{pid, must(strconv.Atoi(string(must(read(pair[0], 16))))), pair[0]}
}

func (p parent) do(command string) string {
	write(p.socket, command)
	return string(must(read(p.socket, 64)))
}

func (p parent) exit() {
	check(unix.Close(p.socket))
	wait(p.pid)
}

func actAsParent(placement string) {
	hangUp, attr := catch(unix.SIGHUP), attributes{Setpgid: placement != "same"}
	if strings.HasPrefix(placement, "/") {
		attr.Foreground, attr.Ctty = true, must(unix.Open(placement, unix.O_RDWR, 0))
	}
	write(1, strconv.Itoa(witness(attr)))
	for {
		switch string(must(read(0, 16))) {
		case "setpgid":
			report(unix.Setpgid(0, 0))
		case "setsid":
			report(errorOf(unix.Setsid()))
		case "signal":
			report(<-hangUp)
		default:
			return
		}
	}
}
