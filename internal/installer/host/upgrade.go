package host

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer"
)

// runsOtherBuild reports whether a process runs another build than that of a file.
func runsOtherBuild(pid int, binary string) bool {
	exe := fmt.Sprintf("/proc/%d/exe", pid)
	theirs, err1 := os.Stat(exe)
	ours, err2 := os.Stat(binary)
	return err1 == nil && err2 == nil && (theirs.Size() != ours.Size() || buildOf(exe) != buildOf(binary))
}

// upgradeWith runs steps that end with a restart. A supervisor performs the restart, so that the host finishes or rolls back even if the
// connection breaks.
func (w *worker) upgradeWith(ctx context.Context, steps []string) error {
	job := upgrade.Job{
		ID: rand.Text(), DataDir: w.cfg.DataDir, Binary: installer.BinaryPath, Version: w.version, Args: w.startArgs(),
		Timeout: w.request.HealthTimeout, StopTimeout: daemon.StopTimeout(w.cfg),
		AddressChanges: slices.ContainsFunc(w.changes(), func(name string) bool { return strings.HasPrefix(name, "cluster-") }),
	}
	if systemd.Available() {
		job.Unit = w.unit()
	}
	steps = slices.DeleteFunc(slices.Clone(steps), func(s string) bool { return s == installer.StepRestart })
	if h, _ := datadir.HolderOf(w.cfg.DataDir); job.Unit != "" && systemd.Of(ctx, h.PID) == job.Unit { // the other steps can change how it starts
		job.Reload = !slices.ContainsFunc(steps, func(s string) bool { return s != installer.StepProgram })
	}
	if w.request.Colocated && !isInstalled() { // its node, which has the same binary, is upgraded later
		steps = slices.Insert(steps, 0, installer.StepProgram)
	}
	if err := backUpForeign(installer.BinaryPath); err != nil { // a rollback would overwrite it
		return err
	}
	if err := job.Prepare(w.settingsFiles(steps)...); err != nil {
		return err
	}
	if err := w.runSteps(ctx, steps); err != nil {
		return errors.Join(err, job.Cancel())
	}
	if err := job.Start(); err != nil {
		return err
	}
	w.progress("restarting; sandboxes continue to run")
	result, err := upgrade.Await(ctx, w.cfg.DataDir)
	if err == nil {
		err = result.Of(job.ID)
	}
	if err == nil {
		w.progress("healthy with " + w.version)
	}
	return err
}

// cordon serves DoCordon and DoUncordon on the server.
func (w *worker) cordon(ctx context.Context) error {
	own := w.client()
	defer own.Close()
	if w.request.Do == installer.DoCordon {
		return upgrade.Cordon(ctx, own, w.request.Node)
	}
	return upgrade.Uncordon(ctx, own)
}
