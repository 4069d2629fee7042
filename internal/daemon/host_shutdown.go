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
func (d *daemon) saveIfHostStops(ctx context.Context) {
	if d.node == nil || d.cfg.ShutdownDeadline == 0 || d.hostStops.Load() {
		return
	}
	stopping, rebooting := systemd.HostStopping(ctx)
	if !stopping {
		d.deferSaves(ctx).Store(d.cfg.DataDir)
		return
	}
	if datadir.LastWatch(d.cfg.DataDir) != datadir.WatchNoService { // systemd may have killed the guests along with this process
		datadir.WatchSaving.Store(d.cfg.DataDir)
	}
	d.hostStops.Store(true)
	d.log.InfoContext(ctx, "the host is shutting down; saving sandboxes", slog.Bool("reboot", rebooting), slog.Duration("deadline", d.cfg.ShutdownDeadline))
	d.systemd.extendStop(d.cfg.ShutdownDeadline+StopTimeout(d.cfg), "saving sandboxes")
	ctx, cancel := context.WithTimeout(ctx, d.cfg.ShutdownDeadline)
	defer cancel()
	d.node.agent.SaveForShutdown(ctx, rebooting)
}

// deferSaves protects the guests that outlive this process from a later shutdown of the host.
func (d *daemon) deferSaves(ctx context.Context) datadir.Watch {
	if d.inPod || !systemd.Available() || d.node.agent.PredictShutdown().Sandboxes+d.runningVMs() == 0 {
		return datadir.WatchStopped
	}
	if err := systemd.SaveLater(ctx, d.cfg.DataDir, d.cfg.ShutdownDeadline+2*StopTimeout(d.cfg)); err != nil {
		d.log.WarnContext(ctx, "a shutdown of the host will not save the sandboxes", slog.Any("err", err))
		return datadir.WatchStopped
	}
	return datadir.WatchDeferred
}

// watchShutdown makes sure that a daemon without a service also saves its guests at a shutdown, and records the result.
func (d *daemon) watchShutdown(ctx context.Context) {
	if datadir.LastWatch(d.cfg.DataDir) == datadir.WatchDeferred {
		systemd.CancelSave(ctx, d.cfg.DataDir)
	}
	if systemd.Available() && d.shutdownWatch(ctx) == datadir.WatchNoService {
		err := systemd.StopFirst(ctx, d.cfg.ShutdownDeadline+StopTimeout(d.cfg))
		if d.stopsFirst.Store(err == nil); err != nil {
			d.log.WarnContext(ctx, "a shutdown of the host will not save the sandboxes", slog.Any("err", err))
		}
	}
	d.shutdownWatch(ctx).Store(d.cfg.DataDir)
}

// shutdownWatch returns what this process does when its host shuts down.
func (d *daemon) shutdownWatch(ctx context.Context) datadir.Watch {
	switch {
	case d.cfg.ShutdownDeadline == 0:
		return datadir.WatchDisabled
	case d.stopsFirst.Load(), d.inPod && systemd.Available(), d.predecessor != nil && d.predecessor.InUnit, systemd.Of(ctx, os.Getpid()) != "":
		return datadir.WatchActive
	}
	return datadir.WatchNoService
}

// serveSave saves everything for `cloister down --save`.
func (d *daemon) serveSave(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), max(d.cfg.ShutdownDeadline, types.DefaultEvacuationDeadline))
	defer cancel()
	saved, complete := d.node.agent.SaveForStop(ctx)
	if complete {
		d.hostStops.Store(true)
		datadir.WatchSaving.Store(d.cfg.DataDir)
	}
	// The client may have disconnected.
	_ = httpio.JSON(w, http.StatusOK, client.Shutdown{Sandboxes: saved.Sandboxes, VMs: len(saved.VMs), FilesOnly: saved.FilesOnly, Unsaved: saved.Unsaved})
}
