package guest

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// initVariable is recipe.InitVariable.
	initVariable = "CLOISTER_INIT"
	// besideVariable tells the agent that it serves a sandbox whose PID 1 is systemd.
	besideVariable = "CLOISTER_BESIDE_INIT"
	systemdPath    = "/lib/systemd/systemd"
)

// takeRole reports whether this process is the agent beside systemd. If it is to become systemd, it returns only after a failure.
func takeRole() (beside bool, err error) {
	wanted, beside := os.Getenv(initVariable) != "", os.Getenv(besideVariable) != "" //nolint:forbidigo // the agent has no settings
	if err := errors.Join(os.Unsetenv(initVariable), os.Unsetenv(besideVariable)); err != nil {
		return beside, err
	}
	if beside {
		// Commands' orphans stay with the agent. The sentry also recognizes the agent by this flag, and protects it.
		return true, unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	}
	if wanted && os.Getpid() == 1 {
		return false, handOver()
	}
	return false, nil
}

// handOver starts another agent, and makes this process systemd.
func handOver() error {
	if err := unix.Access(systemdPath, unix.X_OK); err != nil {
		return fmt.Errorf("%s: %w", systemdPath, err)
	}
	// systemd would mount /run after the agent has written to it.
	err := errors.Join(unix.Mount("tmpfs", "/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"),
		unix.Mount("", "/run", "", unix.MS_SHARED, ""), // systemd mounts credentials from another namespace
		unix.Mount("cgroup2", "/sys/fs/cgroup", "cgroup2", 0, "nsdelegate"))
	if err != nil {
		return fmt.Errorf("mount its file systems: %w", err)
	}
	runtime.LockOSThread() // the thread that survives the exec is the agent's parent
	attr := &syscall.ProcAttr{Env: append(os.Environ(), besideVariable+"=1"), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setsid: true}}
	agent, err := syscall.ForkExec(os.Args[0], os.Args, attr) //nolint:gosec // this program
	if err != nil {
		return err
	}
	return errors.Join(syscall.Exec(systemdPath, []string{"/sbin/init"}, []string{"container=cloister"}), syscall.Kill(agent, syscall.SIGKILL))
}
