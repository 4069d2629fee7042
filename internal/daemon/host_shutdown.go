package daemon

import (
	"context"
	"log/slog"
	"net/http"
	"os"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// saveIfHostStops saves the node's sandboxes and shuts down its VMs if the daemon is stopping because its host is.
//
// The daemon asks systemd instead of relying on how a unit stops it. That covers the units of earlier releases and of operators too.
func (rs *roles) saveIfHostStops(ctx context.Context) {
	if rs.node == nil || rs.cfg.ShutdownDeadline == 0 || rs.hostStops.Load() {
		return
	}
	stopping, rebooting := systemd.HostStopping(ctx)
	if !stopping {
		rs.deferSaves(ctx).Store(rs.cfg.DataDir)
		return
	}
	if datadir.LastWatch(rs.cfg.DataDir) != datadir.WatchNoService { // systemd may have killed the guests along with this process
		datadir.WatchSaving.Store(rs.cfg.DataDir)
	}
	rs.hostStops.Store(true)
	rs.log.InfoContext(ctx, "the host is shutting down; saving sandboxes", slog.Bool("reboot", rebooting), slog.Duration("deadline", rs.cfg.ShutdownDeadline))
	rs.systemd.extendStop(rs.cfg.ShutdownDeadline+StopTimeout(rs.cfg), "saving sandboxes")
	ctx, cancel := context.WithTimeout(ctx, rs.cfg.ShutdownDeadline)
	defer cancel()
	rs.node.agent.SaveForShutdown(ctx, rebooting)
}

// deferSaves protects the guests that outlive this process from a later shutdown of the host.
func (rs *roles) deferSaves(ctx context.Context) datadir.Watch {
	if rs.InPod || !systemd.Available() || rs.node.agent.PredictShutdown().Sandboxes+rs.runningVMs() == 0 {
		return datadir.WatchStopped
	}
	if err := systemd.SaveLater(ctx, rs.cfg.DataDir, rs.cfg.ShutdownDeadline+2*StopTimeout(rs.cfg)); err != nil {
		rs.log.WarnContext(ctx, "a shutdown of the host will not save the sandboxes", slog.Any("err", err))
		return datadir.WatchStopped
	}
	return datadir.WatchDeferred
}

// watchShutdown makes sure that a daemon without a service also saves its guests at a shutdown, and records the result.
func (env *environment) watchShutdown(ctx context.Context) {
	if datadir.LastWatch(env.cfg.DataDir) == datadir.WatchDeferred {
		systemd.CancelSave(ctx, env.cfg.DataDir)
	}
	if systemd.Available() && env.shutdownWatch(ctx) == datadir.WatchNoService {
		err := systemd.StopFirst(ctx, env.cfg.ShutdownDeadline+StopTimeout(env.cfg))
		if env.stopsFirst.Store(err == nil); err != nil {
			env.log.WarnContext(ctx, "a shutdown of the host will not save the sandboxes", slog.Any("err", err))
		}
	}
	env.shutdownWatch(ctx).Store(env.cfg.DataDir)
}

// shutdownWatch returns what this process does when its host shuts down.
func (env *environment) shutdownWatch(ctx context.Context) datadir.Watch {
	switch {
	case env.cfg.ShutdownDeadline == 0:
		return datadir.WatchDisabled
	case env.stopsFirst.Load(), env.InPod && systemd.Available(), env.Predecessor != nil && env.Predecessor.InUnit, systemd.Of(ctx, os.Getpid()) != "":
		return datadir.WatchActive
	}
	return datadir.WatchNoService
}

// serveSave saves everything for `cloister down --save`.
func (rs *roles) serveSave(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), max(rs.cfg.ShutdownDeadline, types.DefaultEvacuationDeadline))
	defer cancel()
	saved, complete := rs.node.agent.SaveForStop(ctx)
	if complete {
		rs.hostStops.Store(true)
		datadir.WatchSaving.Store(rs.cfg.DataDir)
	}
	// The client may have disconnected.
	_ = httpio.JSON(w, http.StatusOK, client.Shutdown{Sandboxes: saved.Sandboxes, VMs: len(saved.VMs), FilesOnly: saved.FilesOnly, Unsaved: saved.Unsaved})
}
