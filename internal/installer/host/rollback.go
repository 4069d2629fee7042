package host

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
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

// reconfigure runs steps that end with a restart, and returns to the previous settings if the restart fails.
func (w *worker) reconfigure(ctx context.Context, steps []string) error {
	saved, err := durable.ReadContents(append(w.settingsFiles(steps), filepath.Join(w.cfg.DataDir, config.StartFile))...)
	if err != nil {
		return fmt.Errorf("save the settings: %w", err)
	}
	last := len(steps) - 1
	if err := w.runSteps(ctx, steps[:last]); err != nil {
		return err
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
