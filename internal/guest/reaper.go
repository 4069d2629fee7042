package guest

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/guest/cgroupfs"
)

// reaper starts and reaps child processes. It must be the only caller of wait, because another could steal an exit status. Do not use
// os/exec in a process whose reaper also reaps orphans.
type reaper struct {
	orphans bool
	// cgroup is set in a container.
	cgroup cgroupfs.Dir

	// mu is held while forking, so that a child is registered before it can be reaped.
	mu       sync.Mutex
	children map[int]exitFunc
}

// exitFunc receives a child's exit. It may run before start has returned the PID.
type exitFunc func(pid int, status syscall.WaitStatus)

func newReaper(orphans bool) *reaper {
	return &reaper{orphans: orphans, children: map[int]exitFunc{}}
}

// start forks and executes. exited is called once on the reaper's goroutine, and must not block.
func (r *reaper) start(path string, argv []string, attr *syscall.ProcAttr, exited exitFunc) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pid, err := syscall.ForkExec(path, argv, attr) //nolint:gosec // The agent's purpose is to run clients' commands.
	if err != nil {
		return 0, err
	}
	r.children[pid] = exited
	if r.cgroup != "" {
		r.protectFrom(pid)
	}
	return pid, nil
}

// protectFrom keeps a container's command from killing the agent by exhausting the limits that they share. The OOM killer must choose the
// command, and the Go runtime exits if it cannot create a thread. Errors mean that the command has exited.
func (r *reaper) protectFrom(pid int) {
	const reservedTasks = 128
	if tasks := r.cgroup.MaxTasks(); tasks > reservedTasks {
		_ = unix.Prlimit(pid, unix.RLIMIT_NPROC, &unix.Rlimit{Cur: tasks - reservedTasks, Max: tasks - reservedTasks}, nil)
	}
	_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte("500"), 0)
}

// signal sends sig to a child's process group. It reports false if the child has already been reaped.
func (r *reaper) signal(pid int, sig syscall.Signal) (bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.children[pid]; !ok {
		return false, nil
	}
	err := syscall.Kill(-pid, sig)
	if errors.Is(err, syscall.ESRCH) { // it has not become the leader of its own group yet
		err = syscall.Kill(pid, sig)
	}
	return true, err
}

// killAlone kills a child without its process group. It returns false if the child has already been reaped.
func (r *reaper) killAlone(pid int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, ok := r.children[pid]
	if ok {
		_ = syscall.Kill(pid, syscall.SIGKILL) // cannot fail before it is reaped
	}
	return ok
}

// run reaps children on SIGCHLD until ctx is done.
func (r *reaper) run(ctx context.Context) {
	changed := make(chan os.Signal, 1)
	signal.Notify(changed, syscall.SIGCHLD)
	defer signal.Stop(changed)
	for {
		r.collect()
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (r *reaper) collect() {
	for {
		exited, pid, status := r.next()
		if exited == nil {
			return
		}
		exited(pid, status)
	}
}

// next reaps one child and returns its callback, or nil if none has exited. It also reaps orphans. No fork can run concurrently, so an
// unknown PID is an orphan.
func (r *reaper) next() (exitFunc, int, syscall.WaitStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.orphans {
		for pid := range r.children {
			if got, status := waitNow(pid); got == pid {
				return r.forget(pid), pid, status
			}
		}
		return nil, 0, 0
	}
	for {
		pid, status := waitNow(-1)
		if pid <= 0 {
			return nil, 0, 0
		}
		if exited := r.forget(pid); exited != nil {
			return exited, pid, status
		}
	}
}

func (r *reaper) forget(pid int) exitFunc {
	exited := r.children[pid]
	delete(r.children, pid)
	return exited
}

// waitNow reaps a child without blocking. A child that another caller has reaped counts as exited.
func waitNow(pid int) (int, syscall.WaitStatus) {
	for {
		var status syscall.WaitStatus
		got, err := syscall.Wait4(pid, &status, syscall.WNOHANG, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return pid, 0
		default:
			return got, status
		}
	}
}
