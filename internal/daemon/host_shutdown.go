package daemon

import (
	"context"
	"log/slog"

	"github.com/cloister-dev/cloister/internal/daemon/systemd"
)

// saveIfHostStops saves the node's sandboxes and shuts down its VMs if the daemon is stopping because its host is.
//
// The daemon asks systemd instead of relying on a unit of its own. That covers the units of earlier releases and of operators too.
func (d *daemon) saveIfHostStops(ctx context.Context) {
	if d.node == nil || d.cfg.ShutdownDeadline == 0 {
		return
	}
	stopping, rebooting := systemd.HostStopping(ctx)
	if !stopping {
		return
	}
	d.hostStops.Store(true)
	d.log.InfoContext(ctx, "the host is shutting down; saving sandboxes", slog.Bool("reboot", rebooting), slog.Duration("deadline", d.cfg.ShutdownDeadline))
	d.systemd.extendStop(d.cfg.ShutdownDeadline+StopTimeout(d.cfg), "saving sandboxes")
	ctx, cancel := context.WithTimeout(ctx, d.cfg.ShutdownDeadline)
	defer cancel()
	d.node.agent.SaveForShutdown(ctx, rebooting)
}
