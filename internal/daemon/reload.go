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
func (rs *roles) watchReloads(ctx context.Context) {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, unix.SIGHUP)
	defer signal.Stop(asked)
	for {
		select {
		case <-ctx.Done():
			return
		case <-asked:
			done := rs.systemd.reloading()
			if rs.Reload != nil {
				rs.reloadSettings(ctx)
			}
			done()
		}
	}
}

func (rs *roles) reloadSettings(ctx context.Context) {
	cfg, err := rs.Reload()
	var policy scheduler.Policy
	if err == nil {
		policy, err = cfg.SchedulerPolicy()
	}
	inForce := false
	if err == nil {
		rs.policy.Store(&policy)
	}
	if s := rs.leading.Load(); err == nil && s != nil {
		inForce, err = s.Nodes.ReloadSchedulerPolicy(ctx, policy)
	}
	if err != nil {
		rs.log.LogAttrs(ctx, slog.LevelError, "settings not reloaded; the previous settings remain in effect", slog.Any("err", err))
		return
	}
	rs.log.LogAttrs(ctx, slog.LevelInfo, "scheduler settings reloaded", slog.Bool("in_force", inForce),
		slog.String("strategy", string(policy.Strategy)))
}
