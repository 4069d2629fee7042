package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// firstProcess is the first process of a PID namespace. It handles only SIGUSR1, and prints what happens when its child signals it.
func firstProcess() {
	handled := make(chan os.Signal, 1)
	signal.Notify(handled, unix.SIGUSR1)
	var defaultAction [4]uint64
	for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGQUIT} {
		_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), uintptr(unsafe.Pointer(&defaultAction)), 0, 8, 0, 0)
	}
	out, err := exec.Command("/guest", "signal").Output()
	own := unix.Kill(1, unix.SIGKILL)
	_ = unix.Kill(1, unix.SIGUSR1)
	fmt.Println(string(out), err, own, <-handled)
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// signalContainer returns what a firstProcess prints, and how it ends at SIGTERM and SIGKILL from outside.
func signalContainer() string {
	cmd := exec.Command("/guest", "first")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID}
	_, _ = cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		return err.Error()
	}
	line, _, _ := bufio.NewReader(out).ReadLine()
	_ = cmd.Process.Signal(unix.SIGTERM)
	_ = cmd.Process.Kill()
	return fmt.Sprintf("%s; %v", line, cmd.Wait())
}
