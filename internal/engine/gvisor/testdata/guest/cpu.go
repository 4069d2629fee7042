package main

import (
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
