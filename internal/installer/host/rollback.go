package host

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// reconfigures reports whether steps restart a running daemon with other settings. After a join, the old ones would not fit its role.
func reconfigures(steps []string) bool {
	return slices.Contains(steps, installer.StepSettings) && slices.Contains(steps, installer.StepRestart) && !slices.Contains(steps, installer.StepJoin)
}

// settingsFiles returns the files that a rollback of steps restores, apart from the stored start.
func (w *worker) settingsFiles(steps []string) []string {
	if slices.Contains(steps, installer.StepServer) { // the server's new address also applies after a rollback
		return []string{w.settingsFile()}
	}
	return []string{w.settingsFile(), join.ChoicesPath(w.cfg.DataDir)}
}

// canReload reports whether a reload has the result of the restart at the end of steps. A reload retains the flags of a manual start.
func (w *worker) canReload(ctx context.Context, steps []string) bool {
	h, _ := datadir.HolderOf(w.cfg.DataDir)
	changesStart := func(s string) bool {
		return s == installer.StepProgram || s == installer.StepBundle || s == installer.StepServer
	}
	return !slices.ContainsFunc(steps, changesStart) && len(w.overrides()) == 0 && !slices.Contains(w.changes(), "server-only") &&
		(!systemd.Available() || systemd.Of(ctx, h.PID) == w.unit())
}

// reconfigure runs steps that end with a restart, which it replaces with a reload if it can. It returns to the previous settings if the
// restart fails.
func (w *worker) reconfigure(ctx context.Context, steps []string) error {
	saved, err := durable.ReadContents(append(w.settingsFiles(steps), filepath.Join(w.cfg.DataDir, config.StartFile))...)
	if err != nil {
		return fmt.Errorf("save the settings: %w", err)
	}
	last, reloads := len(steps)-1, w.canReload(ctx, steps)
	if err := w.runSteps(ctx, steps[:last]); err != nil {
		return err
	}
	if reloads {
		w.progress("reloading; sandboxes and open commands continue")
		if upgrade.Reload(ctx, w.cfg.DataDir, upgrade.DefaultTimeout) == nil { // some settings and older versions need the restart
			return nil
		}
	}
	return restartOrRestore(ctx, saved, func() error { return w.runSteps(ctx, steps[last:]) })
}

// restartOrRestore calls restart. If that fails, it restores the saved files and calls restart again.
func restartOrRestore(ctx context.Context, saved durable.Contents, restart func() error) error {
	cause := restart()
	if cause == nil || ctx.Err() != nil { // an interrupted restart continues, and may succeed
		return cause
	}
	err := saved.Restore()
	if err == nil {
		err = restart()
	}
	if err != nil {
		return fmt.Errorf("the daemon starts with neither the new nor the previous settings: %w\nwith the previous settings: %w", cause, err)
	}
	return fmt.Errorf("restored the previous settings, because the daemon did not start with the new ones: %w", cause)
}
