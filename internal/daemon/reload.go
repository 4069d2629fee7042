package daemon

import (
	"context"
	"log/slog"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// watchReloads reloads the settings on each SIGHUP, until ctx is done. Only the scheduler settings change without a restart, and invalid
// settings change nothing. Hosts without a server only validate the settings.
func (d *daemon) watchReloads(ctx context.Context) {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, unix.SIGHUP)
	defer signal.Stop(asked)
	for {
		select {
		case <-ctx.Done():
			return
		case <-asked:
			done := d.systemd.reloading()
			if d.reload != nil {
				d.reloadSettings(ctx)
			}
			done()
		}
	}
}

func (d *daemon) reloadSettings(ctx context.Context) {
	cfg, err := d.reload()
	var policy scheduler.Policy
	if err == nil {
		policy, err = cfg.SchedulerPolicy()
	}
	inForce := false
	if err == nil {
		d.policy.Store(&policy)
	}
	if s := d.leading.Load(); err == nil && s != nil {
		inForce, err = s.Nodes.ReloadSchedulerPolicy(ctx, policy)
	}
	if err != nil {
		d.log.LogAttrs(ctx, slog.LevelError, "settings not reloaded; the previous settings remain in effect", slog.Any("err", err))
		return
	}
	d.log.LogAttrs(ctx, slog.LevelInfo, "scheduler settings reloaded", slog.Bool("in_force", inForce),
		slog.String("strategy", string(policy.Strategy)))
}
