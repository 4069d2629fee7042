// Command linuxprobe prints how the kernel behaves, as one line of the form NAME: RESULT per probe. test/hosts/linux compares the results of
// a host and a sandbox.
//
// A result must not depend on the kernel's version, the file system or the load. So a probe waits for events, and never concludes anything
// from a delay. Each runs as root, in its own process, session and directory. It needs sh, cat and sleep.
//
//	linuxprobe all [PREFIX]   run the probes below the working directory
//	linuxprobe hold           create state, write the file "held", wait for the file "resumed", and report what is left of the state
package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// timeout limits a probe. Only one that hangs reaches it.
const timeout = time.Minute

// probes maps names to functions that call report.
type probes map[string]func()

func allProbes() probes {
	all := probes{}
	for area, sets := range map[string][]probes{
		"tty": {keyProbes(), outputProbes(), terminalProbes()}, "job": {jobProbes()}, "signal": {signalProbes()}, "file": {fileProbes()},
		"clock": {clockProbes()}, "limit": {limitProbes()}, "proc": {procProbes()}, "feature": {featureProbes()}, "socket": {socketProbes()},
	} {
		for _, set := range sets {
			for name, probe := range set {
				all[area+"/"+name] = probe
			}
		}
	}
	return all
}

func main() {
	runtime.LockOSThread() // signal masks and ptrace apply to a thread
	switch args := append(os.Args[1:], "", ""); args[0] {
	case "all":
		resetSignals()
		for _, name := range slices.Sorted(maps.Keys(allProbes())) {
			if strings.HasPrefix(name, args[1]) {
				printLine(name + ": " + run(name))
			}
		}
	case "one":
		unix.Umask(0o22)
		allProbes()[args[1]]()
	case "hold":
		resetSignals()
		hold()
	case "parent":
		actAsParent(args[1])
	default:
		panic("usage: linuxprobe all [PREFIX] | hold")
	}
}

// resetSignals gives child processes the default actions, also if this process has inherited ignored signals.
func resetSignals() { catch(unix.SIGHUP, unix.SIGINT, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU) }

func catch(signals ...os.Signal) <-chan os.Signal {
	c := make(chan os.Signal, 1)
	signal.Notify(c, signals...)
	return c
}

func run(name string) string {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, must(os.Executable()), "one", name)
	cmd.Dir, cmd.SysProcAttr = must(os.MkdirTemp(".", "")), &syscall.SysProcAttr{Setsid: true}
	out, err := cmd.CombinedOutput()
	check(os.RemoveAll(cmd.Dir))
	if err != nil {
		return fmt.Sprintf("FAILED (%v) %q", err, out)
	}
	return strings.TrimSpace(string(out))
}

func printLine(text string) { must(os.Stdout.WriteString(text + "\n")) }

// report adds values to the probe's result.
func report(values ...any) {
	for _, v := range values {
		text := fmt.Sprint(v)
		switch v := v.(type) {
		case nil:
			text = "ok"
		case []byte:
			text = fmt.Sprintf("%q", v)
		case error:
			if errno, ok := errors.AsType[syscall.Errno](v); ok {
				text = unix.ErrnoName(errno)
			}
		}
		must(os.Stdout.WriteString(text + " "))
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func errorOf[T any](_ T, err error) error { return err }

// call makes a system call for which package unix has no function.
//
//go:uintptrescapes
func call(number, a, b, c uintptr) error {
	if _, _, errno := unix.Syscall(number, a, b, c); errno != 0 {
		return errno
	}
	return nil
}

func await(condition func() bool) {
	for !condition() {
		<-time.After(2 * time.Millisecond)
	}
}
