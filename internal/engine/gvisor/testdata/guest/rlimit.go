package main

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// exceedData panics unless each way to exceed RLIMIT_DATA fails, and only those.
func exceedData() {
	const size, writable, private = 2 << 30, unix.PROT_READ | unix.PROT_WRITE, unix.MAP_PRIVATE | unix.MAP_ANONYMOUS
	succeed(unix.Setrlimit(unix.RLIMIT_DATA, &unix.Rlimit{Cur: size, Max: size}))
	_, err := unix.Mmap(-1, 0, size, writable, private)
	expect(err == unix.ENOMEM, err)
	valueOf(unix.Mmap(-1, 0, size, writable, unix.MAP_SHARED|unix.MAP_ANONYMOUS))
	expect(unix.Mprotect(valueOf(unix.Mmap(-1, 0, size, unix.PROT_NONE, private)), writable) == unix.ENOMEM)
	half := valueOf(unix.Mmap(-1, 0, size/2, writable, private))
	succeed(unix.Mprotect(half, writable))
	_, err = unix.Mremap(half, size, unix.MREMAP_MAYMOVE)
	expect(err == unix.ENOMEM, err)
	before, _, _ := unix.Syscall(unix.SYS_BRK, 0, 0, 0)
	after, _, _ := unix.Syscall(unix.SYS_BRK, before+size/2, 0, 0)
	expect(after == before)
}

// exceedThreads starts threads until Go's runtime reports that it cannot.
func exceedThreads() {
	for started := make(chan bool); ; <-started {
		go func() {
			runtime.LockOSThread()
			started <- true
			select {}
		}()
	}
}

func exceed(limit string) { map[string]func(){"data": exceedData, "threads": exceedThreads}[limit]() }

// exceedInChild returns the first line that the child prints, and its exit status.
func exceedInChild(limit string) string {
	cmd := exec.Command("/guest", "exceed", limit)
	cmd.Env = []string{"GOTRACEBACK=none"}
	out, err := cmd.CombinedOutput()
	first, _, _ := strings.Cut(string(out), "\n")
	return fmt.Sprint(first, err)
}

// suspended returns by how many nanoseconds CLOCK_BOOTTIME is at least ahead of CLOCK_MONOTONIC, after a timer has expired.
func suspended() int64 {
	var boot, monotonic unix.Timespec
	_ = unix.Nanosleep(&unix.Timespec{Nsec: 1e6}, nil)
	succeed(unix.ClockGettime(unix.CLOCK_BOOTTIME, &boot))
	succeed(unix.ClockGettime(unix.CLOCK_MONOTONIC, &monotonic))
	return boot.Nano() - monotonic.Nano()
}
