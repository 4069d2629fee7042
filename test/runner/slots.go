package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"
)

const (
	// idleInterval is how often the CPUs are sampled while a job waits for slots.
	idleInterval = time.Second
	// minIdle is the idle share of the CPUs above which a job may start without free slots.
	minIdle = 0.1
)

// slots limits the total weight of running jobs. While the CPUs are idle it admits one more job per interval, up to nearly twice
// the limit: many daemon tests mostly wait. One goroutine calls acquire; any may call release.
type slots struct {
	limit, used int
	released    chan int
	// idle returns the idle share of the CPUs since its last call.
	idle func() float64
}

func newSlots(limit int, idle func() float64) *slots {
	return &slots{limit: limit, released: make(chan int, 2*limit), idle: idle}
}

// acquire waits until a job may start. weight is at most the limit.
func (s *slots) acquire(ctx context.Context, weight int) error {
	s.idle() // starts a sample
	tick := time.NewTicker(idleInterval)
	defer tick.Stop()
	for extra := false; !extra && s.used+weight > s.limit; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case w := <-s.released:
			s.used -= w
		case <-tick.C:
			extra = s.idle() > minIdle && s.used+weight < 2*s.limit
		}
	}
	s.used += weight
	return ctx.Err()
}

func (s *slots) release(weight int) { s.released <- weight }

// cpuIdle returns a function that reports the idle share of all CPUs since its last call. It reports 0 without /proc/stat.
func cpuIdle() func() float64 {
	var lastIdle, lastBusy float64
	return func() float64 {
		var user, nice, system, idle, iowait, irq, softirq, steal float64
		stat, _ := os.ReadFile("/proc/stat") // an empty text fails below
		if _, err := fmt.Sscanf(string(stat), "cpu %f %f %f %f %f %f %f %f", &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal); err != nil {
			return 0
		}
		busy := user + nice + system + iowait + irq + softirq + steal // a busy disk has no room for another test either
		share := (idle - lastIdle) / max(idle-lastIdle+busy-lastBusy, 1)
		lastIdle, lastBusy = idle, busy
		return share
	}
}

// loadCPUs keeps every CPU busy until stop is called.
func loadCPUs(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var busy sync.WaitGroup
	for range runtime.NumCPU() {
		busy.Go(func() {
			for ctx.Err() == nil {
				runtime.Gosched()
			}
		})
	}
	return func() { cancel(); busy.Wait() }
}
