package main

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

func now(clock int32) time.Duration {
	var t unix.Timespec
	check(unix.ClockGettime(clock, &t))
	return time.Duration(t.Nano())
}

// spin uses the CPU until the condition is true.
func spin(condition func() bool) {
	for sum := 0; !condition(); {
		for i := range 100_000 {
			sum += i
		}
	}
}

func usage() (u unix.Rusage) {
	check(unix.Getrusage(unix.RUSAGE_SELF, &u))
	return u
}

func clockProbes() probes {
	return probes{
		"advance": func() {
			for clock := range int32(unix.CLOCK_BOOTTIME + 1) {
				start := now(clock)
				spin(func() bool { return now(clock) > start })
				report(unix.ClockGetres(clock, new(unix.Timespec)))
			}
		},
		"tai": func() {
			report(unix.ClockGettime(unix.CLOCK_TAI, new(unix.Timespec)), unix.ClockNanosleep(unix.CLOCK_TAI, 0, &unix.Timespec{Nsec: 1}, nil))
			report(call(unix.SYS_TIMER_CREATE, unix.CLOCK_TAI, 0, uintptr(unsafe.Pointer(new(int32))))) //nolint:gosec // a timer_t
		},
		"timers": func() {
			for _, clock := range []int32{unix.CLOCK_REALTIME, unix.CLOCK_MONOTONIC, unix.CLOCK_BOOTTIME} {
				fd, end := must(unix.TimerfdCreate(int(clock), 0)), now(clock)+5*time.Millisecond
				check(unix.TimerfdSettime(fd, unix.TFD_TIMER_ABSTIME, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(end))}, nil))
				report(must(read(fd, 8))[0])
			}
		},
		"negative-interval": func() {
			report(unix.TimerfdSettime(must(unix.TimerfdCreate(unix.CLOCK_MONOTONIC, 0)), 0, &unix.ItimerSpec{Interval: unix.Timespec{Sec: -1}}, nil))
		},
		"alarms": func() {
			got := catch(unix.SIGALRM, unix.SIGVTALRM)
			for _, timer := range []unix.ItimerWhich{unix.ItimerReal, unix.ItimerVirtual} {
				must(unix.Setitimer(timer, unix.MakeItimerval(0, 10*time.Millisecond)))
				spin(func() bool { return len(got) > 0 })
				report(<-got)
			}
		},
		"usage": func() {
			spin(func() bool { return usage().Utime != unix.Timeval{} })
			report(usage().Maxrss > 0)
		},
	}
}
