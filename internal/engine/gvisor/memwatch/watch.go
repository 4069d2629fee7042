// Package memwatch runs in the sentry and keeps a guest within its memory limit. It kills the largest process, and limits the objects that
// no kill frees: files, tmpfs mounts and System V objects.
//
// Each mutex guards the fields below it.
package memwatch

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/errors/linuxerr"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/kernel"

	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/inodes"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/packed"
)

const (
	// The cgroup has spare memory beyond the guest's limit. With less than 1/killPart of it left, a process is killed. With less than
	// 1/forkPart left, forks fail, because each process costs the sentry memory that is released slowly.
	killPart = 3
	forkPart = 2

	// growth is an upper bound on how fast a guest's memory grows, in bytes per second and pair of CPUs. minPause is for one pair,
	// and shrinks with more, down to leastPause.
	growth     = 4 << 30
	minPause   = 2 * time.Millisecond
	leastPause = minPause / 8
	maxPause   = 100 * time.Millisecond

	// idleChecks is the number of checks without CPU use after which the guest counts as idle.
	idleChecks = 3

	// After a kill, the other tasks stay stopped until 1/reliefPart of the guest's memory is free, or for reliefWait after the victim's
	// exit. The watch waits at most endWait for that exit, or closeWait if the victim has many objects in the sentry to release.
	reliefPart = 16
	reliefTick = time.Millisecond
	reliefWait = 50 * time.Millisecond
	endWait    = 2 * time.Second
	closeWait  = 30 * time.Second

	// saveWait is how long a guest with no process left to kill stays frozen, so that its files can be saved.
	saveWait = time.Minute
)

// Watch is the guest's OOM killer, and runs in the sentry. When memory runs out it kills the largest process, as Linux does. The
// host's OOM killer could only kill the sentry, and with it the whole guest.
//
// An idle guest cannot grow, so the watch sleeps until the next system call returns.
type Watch struct {
	limit   int64 // the guest's memory limit, in bytes
	cpus    int64 // how many of its threads can run in parallel
	group   groupMemory
	notices *noticeWriter
	Heap    Heap

	begun  sync.Once
	asleep atomic.Bool
	wake   chan struct{} // capacity 1; the task that clears asleep sends on it
	clock  int64         // the guest's CPU clock at the last check
	quiet  int           // checks since the clock advanced
	gaveUp atomic.Bool   // saveWait has passed, and the host may kill the guest

	promised atomic.Int64 // bytes by which system calls in flight grow files in memory
	tmpfs    tmpfsMounts
	Disk     inodes.Disk
	// Records must be set before the guest runs.
	Records *packed.Disk
}

// install wraps the guest's system calls. The watch starts with the first call.
func (w *Watch) install() {
	w.wake = make(chan struct{}, 1)
	compat.WrapNamed(w.rejectForks, "clone", "clone3", "fork", "vfork")
	compat.WrapNamed(w.notices.addToLog, "syslog")
	w.guardLargeCalls()
	w.guardTmpfs()
	w.guardIPC()
	compat.WrapNamed(w.wakeOnReturn)
}

// wakeOnReturn wakes the watch when a system call returns, because that is how a blocked task starts to run.
func (w *Watch) wakeOnReturn(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		w.begun.Do(func() {
			w.prepareDisk(t)
			w.tmpfs.addSegments(t.Kernel().TaskSet().Root.Tasks()...)
			w.tmpfs.discover(t, w.limit)
			go w.run(t.Kernel())
		})
		result, control, err := call(t, n, args)
		if w.asleep.Load() && w.asleep.CompareAndSwap(true, false) {
			w.wake <- struct{}{}
		}
		return result, control, err
	}
}

// rejectForks fails a fork with EAGAIN when memory is short. It never rejects threads. It exempts PID 1 and the agent too, because the
// agent would crash.
func (w *Watch) rejectForks(call kernel.SyscallFn) kernel.SyscallFn {
	return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
		if !compat.IsEssential(t.Kernel(), t.ThreadGroup()) && !createsThread(t, n, args) && w.groupShort(forkPart, false) {
			return 0, nil, linuxerr.EAGAIN
		}
		return call(t, n, args)
	}
}

// groupShort reports whether less than 1/part of the cgroup's spare memory is left, not counting the sentry's garbage.
// With force it ignores the rate limit on garbage collections.
func (w *Watch) groupShort(part int64, force bool) bool {
	if w.groupAvailable(part) >= 0 {
		return false
	}
	w.Heap.release(force)
	return w.groupAvailable(part) < 0
}

// groupAvailable returns how much the cgroup can grow until only 1/part of its spare memory is left. The sentry's heap does
// not count as far as the allowance for files covers it.
func (w *Watch) groupAvailable(part int64) int64 {
	covered := min(max(heapRetained()-BaseHeap, 0), FileAllowance(w.limit))
	return w.group.left() + covered - w.group.spare(w.limit)/part
}

// createsThread reports whether a call of the clone family creates a thread, or cannot succeed.
func createsThread(t *kernel.Task, n uintptr, args arch.SyscallArguments) bool {
	switch t.SyscallTable().LookupName(n) {
	case "clone":
		return args[0].Uint64()&linux.CLONE_THREAD != 0
	case "clone3":
		var flags [8]byte // the first field of its argument
		_, err := t.CopyInBytes(args[0].Pointer(), flags[:])
		return err != nil || uint64(flags[2])<<16&linux.CLONE_THREAD != 0
	}
	return false
}

// run checks the memory until the sentry exits.
func (w *Watch) run(k *kernel.Kernel) {
	for {
		room := w.available(k)
		if room < 0 && !k.IsPaused() {
			w.killUntilFree(k)
			room = w.available(k)
		}
		room = min(room, w.tmpfs.resize(w.limit)+w.limit/commandPart/2) // concurrent writers may overshoot by that much
		time.Sleep(checkInterval(room, w.cpus))                         //nolint:forbidigo // polls until the sentry exits
		w.sleepWhileIdle(k)
	}
}

// checkInterval returns the time until the next check: how long the fastest growth needs to use up room bytes.
func checkInterval(room, cpus int64) time.Duration {
	pairs := max(1, float64(cpus)/2)
	seconds := max(float64(room)/growth, minPause.Seconds()) / pairs
	return max(time.Duration(min(seconds, maxPause.Seconds())*float64(time.Second)), leastPause)
}

// available returns how many more bytes the guest may use. It is negative if the guest is over its limit.
func (w *Watch) available(k *kernel.Kernel) int64 {
	used, err := k.MemoryFile().TotalUsage()
	if err != nil {
		return w.limit // the next check follows soon
	}
	left := w.limit - int64(used) - mapped.Bytes() //nolint:gosec // no host has 2^63 bytes
	return min(left, w.groupAvailable(killPart))
}

// sleepWhileIdle blocks while the guest is idle.
func (w *Watch) sleepWhileIdle(k *kernel.Kernel) {
	if now := k.CPUClockNow().Nanoseconds(); now != w.clock {
		w.clock, w.quiet = now, 0
		return
	}
	if w.quiet++; w.quiet < idleChecks {
		return
	}
	w.quiet = 0
	w.asleep.Store(true)
	// From here on, a returning system call wakes the watch. This check finds tasks that returned earlier.
	if slices.ContainsFunc(k.TaskSet().Root.Tasks(), mayRun) && w.asleep.CompareAndSwap(true, false) {
		return
	}
	<-w.wake
}

// mayRun reports whether a task can use memory before its next system call returns.
func mayRun(t *kernel.Task) bool {
	s := t.TaskGoroutineState()
	return s != kernel.TaskGoroutineBlockedInterruptible && s != kernel.TaskGoroutineNonexistent
}

// killUntilFree kills processes until the guest is within its limit. The other tasks are stopped in the meantime. Otherwise they would take the
// freed memory, and more processes would be killed than necessary.
func (w *Watch) killUntilFree(k *kernel.Kernel) {
	still := stoppedTasks{}
	defer still.resume(nil)
	for w.available(k) < 0 {
		still.stopRunning(k)
		if w.onlyGarbage(k, true) {
			return
		}
		v := largest(k, w.limit, w.sentryShort()) // blocks while a save is in flight
		if w.onlyGarbage(k, false) {
			return
		}
		if v.group == nil {
			w.exhausted(k, still)
			return
		}
		w.notices.add(k.MonotonicClock().Now().Nanoseconds(), engine.Killed{PID: int(v.pid), Name: v.name, MemoryBytes: v.bytes, LimitBytes: w.limit})
		// The only error is that the process has ended.
		_ = k.SendExternalSignalThreadGroup(v.group, &linux.SignalInfo{Signo: int32(unix.SIGKILL), Code: linux.SI_KERNEL})
		still.resume(v.group)
		w.await(k, v)
	}
}

// onlyGarbage reports whether a save or the sentry's garbage caused a shortage. force is as for groupShort. A collection must
// leave some room, or a growing heap would be collected ever more often instead of ending in a kill.
func (w *Watch) onlyGarbage(k *kernel.Kernel, force bool) bool {
	return k.IsPaused() || !w.groupShort(killPart, force) && w.available(k) >= 0 && !w.sentryShort()
}

// sentryShort reports whether the cgroup is close to the point at which a process is killed.
func (w *Watch) sentryShort() bool {
	return w.groupAvailable(killPart) < w.group.spare(w.limit)/reliefPart
}

// exhausted handles a guest whose first process and in-memory files use all its memory. It stops all tasks, so that the host does not kill
// the sentry and the guest's disk can still be saved.
func (w *Watch) exhausted(k *kernel.Kernel, still stoppedTasks) {
	begin, told := time.Now(), false
	for w.available(k) < 0 && !w.gaveUp.Load() {
		still.stopRunning(k)
		if since := time.Since(begin); since > saveWait {
			w.gaveUp.Store(true)
		} else if since > reliefWait && !told { // it is not just a delay in freeing memory
			w.notices.add(k.MonotonicClock().Now().Nanoseconds(), engine.Killed{Exhausted: true, LimitBytes: w.limit})
			told = true
		}
		time.Sleep(minPause) //nolint:forbidigo // there is no event for freed memory
	}
}

// await waits until a victim has exited and its memory is free.
func (w *Watch) await(k *kernel.Kernel, v victim) {
	begin, timeout := time.Now(), endWait
	if v.objects > w.group.spare(w.limit) {
		timeout = closeWait
	}
	var ended time.Time
	for w.available(k) < w.limit/reliefPart || timeout == closeWait && ended.IsZero() {
		switch {
		case ended.IsZero() && hasExited(k, v.group):
			ended = time.Now()
		case ended.IsZero() && time.Since(begin) > timeout, !ended.IsZero() && time.Since(ended) > reliefWait:
			return
		}
		time.Sleep(reliefTick) //nolint:forbidigo // as in exhausted
	}
}

// hasExited reports whether all threads of a process have released its memory.
func hasExited(k *kernel.Kernel, tg *kernel.ThreadGroup) bool {
	return !slices.ContainsFunc(k.TaskSet().Root.Tasks(), func(t *kernel.Task) bool { return t.ThreadGroup() == tg && isAlive(t) })
}

func isAlive(t *kernel.Task) bool { return t.ExitState() < kernel.TaskExitZombie }

// stoppedTasks is the set of tasks that the watch has stopped.
type stoppedTasks map[*kernel.Task]struct{}

// stopRunning stops all running tasks.
func (s stoppedTasks) stopRunning(k *kernel.Kernel) {
	for _, t := range k.TaskSet().Root.Tasks() {
		state := t.TaskGoroutineState()
		if _, stopped := s[t]; !stopped && (state == kernel.TaskGoroutineRunningApp || state == kernel.TaskGoroutineRunningSys) {
			t.BeginExternalStop()
			s[t] = struct{}{}
		}
	}
}

// resume resumes the tasks of one process, or all tasks if of is nil.
func (s stoppedTasks) resume(of *kernel.ThreadGroup) {
	for t := range s {
		if of == nil || t.ThreadGroup() == of {
			t.EndExternalStop()
			delete(s, t)
		}
	}
}
