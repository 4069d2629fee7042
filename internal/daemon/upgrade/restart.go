package upgrade

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// stableFor is how long a daemon must pass its health check, so that a crash right after the start counts as a failure.
const stableFor = 2 * time.Second

// ReloadPath is where a daemon's Unix socket serves Reload.
const ReloadPath = "/daemon/reload"

// Reload replaces the running daemon with a process of the installed binary, which has timeout to become ready. Running builds have as
// long to finish first.
// Errors: ErrUnsupported if the daemon needs a restart instead, ErrConflict if it continues unchanged, ErrUnavailable.
func Reload(ctx context.Context, dataDir string, timeout time.Duration) error {
	var result ReloadResult
	switch err := local(dataDir, ReloadPath).call(ctx, http.MethodPost, url.Values{"timeout": {timeout.String()}}, nil, &result); {
	case errors.Is(err, errdefs.ErrUnavailable):
		return err
	case err != nil:
		return errdefs.Unsupportedf("the daemon predates 0.6 or is not in a cluster yet: restart it")
	case result.Obstacle != "":
		return errdefs.Unsupportedf("%s", result.Obstacle)
	case result.Error != "":
		awaitReady(ctx, dataDir, timeout)
		return errdefs.Conflictf("%s", result.Error)
	}
	return nil
}

// awaitReady waits for a daemon that starts again after its successor has failed.
func awaitReady(ctx context.Context, dataDir string, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, min(timeout, observeTimeout))
	defer cancel()
	for again := true; again; again = retry.Wait(ctx, pollInterval) {
		if st, err := localAgent(dataDir).status(ctx); err != nil || st.Unready == "" {
			return
		}
	}
}

// ReloadResult is the response at ReloadPath. It is empty after a success.
type ReloadResult struct {
	// Obstacle says why the daemon cannot reload, and Error why the attempt has failed.
	Obstacle string `json:"obstacle,omitempty"`
	Error    string `json:"error,omitempty"`
}

// reloadAllowance is how long a daemon may take to step down and finish its requests before its successor starts.
const reloadAllowance = 2 * time.Minute

// replace makes the installed binary run, if possible without a restart, and waits until check passes.
func (j *Job) replace(ctx context.Context, check func(context.Context) error) error {
	if j.Reload {
		within, cancel := context.WithTimeout(ctx, 2*j.Timeout+j.StopTimeout+reloadAllowance)
		defer cancel()
		switch err := Reload(within, j.DataDir, j.Timeout); {
		case err == nil:
			within, cancel := context.WithTimeout(ctx, j.Timeout)
			defer cancel()
			return j.awaitHolder(within, check)
		case errors.Is(err, errdefs.ErrConflict):
			return err
		}
		j.Reload = false // the daemon is too old or does not respond
	}
	return j.restart(ctx, check)
}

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
	return j.awaitHolder(ctx, check)
}

// awaitHolder is awaitStable for the daemon that has the data directory now.
func (j *Job) awaitHolder(ctx context.Context, check func(context.Context) error) error {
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
