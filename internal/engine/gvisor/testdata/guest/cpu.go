package main

import (
	"bytes"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

func compute(length string) string {
	used := func() time.Duration {
		var u syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	d, err := time.ParseDuration(length)
	if err != nil {
		return err.Error()
	}
	for end := used() + d; used() < end; {
		for i := range 100_000 {
			_ = i * i
		}
	}
	return "ok"
}

// patched reports whether systrap has given this process its trampolines.
func patched(calls string) bool {
	runtime.LockOSThread()
	n, _ := strconv.Atoi(calls)
	for range n {
		_ = syscall.Getppid()
	}
	runtime.GC() // unlike package syscall, the runtime has call sites that can be patched
	maps, _ := os.ReadFile("/proc/self/maps")
	return bytes.Contains(maps, []byte("[usertrap]"))
}
