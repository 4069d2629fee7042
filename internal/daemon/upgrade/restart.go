package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// stableFor is how long a daemon must pass its health check, so that a crash right after the start counts as a failure.
const stableFor = 2 * time.Second

// restart stops whatever runs on the data directory, starts the installed binary, and waits until check passes.
func (j *Job) restart(ctx context.Context, check func(context.Context) error) error {
	if err := j.stop(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, j.Timeout)
	defer cancel()
	start := j.startDetached
	if j.Unit != "" {
		start = j.startUnit
	}
	if err := start(ctx); err != nil {
		if ctx.Err() != nil {
			return fmt.Errorf("the daemon was not ready within %s", j.Timeout)
		}
		return err
	}
	started, _ := datadir.HolderOf(j.DataDir)
	return awaitStable(ctx, check, func() bool {
		now, running := datadir.HolderOf(j.DataDir)
		return running && now.PID == started.PID
	})
}

// awaitStable waits until check has passed for stableFor. It returns the check's last error when ctx is done, and fails immediately if the
// daemon is no longer alive.
func awaitStable(ctx context.Context, check func(context.Context) error, alive func() bool) error {
	cause := errors.New("the timeout expired during the health check")
	var since time.Time
	for {
		err := check(ctx)
		switch {
		case !alive():
			return errors.New("the daemon exited after its start: see `cloister logs`")
		case err != nil && ctx.Err() == nil:
			cause, since = err, time.Time{}
		case err != nil:
		case since.IsZero():
			since = time.Now()
		case time.Since(since) >= stableFor:
			return nil
		}
		if !retry.Wait(ctx, pollInterval) {
			return cause
		}
	}
}

// stop stops the daemon and its units. It kills a daemon that does not stop within StopTimeout.
func (j *Job) stop(ctx context.Context) error {
	units := []systemd.Unit{j.Unit}
	if h, running := datadir.HolderOf(j.DataDir); running {
		units = append(units, systemd.Of(ctx, h.PID))
	}
	for _, unit := range units {
		if !unit.Active(ctx) {
			continue
		}
		within, cancel := context.WithTimeout(ctx, j.StopTimeout)
		err := unit.Do(within, "stop")
		cancel()
		if err == nil {
			continue
		}
		kill(unit.Property(ctx, "MainPID"))
		if err := unit.Do(ctx, "stop"); err != nil {
			return err
		}
	}
	_, err := datadir.StopHolder(ctx, j.DataDir, j.StopTimeout)
	return err
}

func (j *Job) startUnit(ctx context.Context) error {
	cursor := systemd.Cursor(ctx)
	_ = j.Unit.Do(ctx, "reset-failed") // resets the start rate limit; fails for a unit that is not loaded
	if err := j.Unit.Do(ctx, "start"); err != nil {
		return startError(err, j.Unit.Log(ctx, cursor))
	}
	return nil
}

func (j *Job) startDetached(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, j.Binary, j.Args...) //nolint:gosec // the installed binary
	cmd.WaitDelay = time.Second
	cmd.Cancel = func() error { // its child, the daemon, may hang before it locks the data directory
		lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", cmd.Process.Pid)) // the pattern is valid
		var pids []string
		for _, list := range lists {
			children, _ := os.ReadFile(list) //nolint:gosec // empty if the thread has exited
			pids = append(pids, strings.Fields(string(children))...)
		}
		err := cmd.Process.Kill() // first, so that it cannot exit successfully after its child
		for _, pid := range pids {
			kill(pid)
		}
		return err
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return startError(err, string(out))
	}
	return nil
}

func kill(pid string) {
	if n, _ := strconv.Atoi(pid); n > 1 {
		_ = syscall.Kill(n, syscall.SIGKILL) // it may have exited
	}
}

// startError returns the error that the daemon printed, or else how it ended and its last lines.
func startError(ended error, output string) error {
	if _, printed, found := strings.Cut("\n"+output, "\ncloister: "); found {
		reason, _, _ := strings.Cut(printed, "\n")
		return errors.New(reason)
	}
	lines := strings.Split(strings.TrimSpace(output), "\n")
	return errors.New(strings.TrimSpace(fmt.Sprintf("the daemon did not start: %v\n%s", ended, strings.Join(lines[max(len(lines)-10, 0):], "\n"))))
}
