package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// buildPoll is how often a reload checks whether the builds have finished.
const buildPoll = 100 * time.Millisecond

// succession is a reload whose new process has accepted its settings.
type succession struct {
	next      *handover.Successor
	listeners handover.Files
	// timeout limits the start of next, and the wait for builds before it.
	timeout time.Duration
	// result has capacity 1.
	result chan error
}

// isDetached reports whether a command has started this daemon in the background.
func isDetached() bool { return slices.Contains(os.Args, "--"+EventsFlag) }

// serveReload replaces this process with one of the installed binary, and responds when that is ready or has failed.
func (d *daemon) serveReload(w http.ResponseWriter, r *http.Request) {
	timeout, _ := time.ParseDuration(r.URL.Query().Get("timeout")) // 0 after an error
	var result upgrade.ReloadResult
	if d.predecessor.Waits() || !d.reloading.CompareAndSwap(false, true) {
		result.Error = "another reload is in progress"
	} else {
		if result.Obstacle = d.reloadObstacle(r.Context()); result.Obstacle == "" {
			if err := d.startSuccessor(r.Context(), cmp.Or(max(timeout, 0), upgrade.DefaultTimeout)); err != nil {
				d.log.ErrorContext(r.Context(), "not reloaded; the previous binary and settings remain in effect", slog.Any("err", err))
				result.Error = err.Error()
			}
		}
		d.reloading.Store(d.leaving.Load() != nil)
	}
	w.Header().Set("Connection", "close")
	_ = httpio.JSON(w, http.StatusOK, result) // the client may have disconnected
}

// reloadObstacle returns why this daemon cannot reload, or "". Whatever supervises it must be able to follow a new process.
func (d *daemon) reloadObstacle(ctx context.Context) string {
	switch unit := systemd.Of(ctx, os.Getpid()); {
	case d.successor == nil || d.inPod || unit == "" && !isDetached():
		return "the daemon runs in the foreground: restart it, or send it SIGHUP to reload the scheduler settings"
	case unit != "" && unit.Property(ctx, "NotifyAccess") == "none":
		return fmt.Sprintf("%s cannot follow a new process: set Type=notify in that unit, and restart it", unit)
	case !d.ready.Load() || d.stopping.Load():
		return "the daemon is starting or stopping: try again, or restart it"
	}
	return ""
}

func (d *daemon) startSuccessor(ctx context.Context, timeout time.Duration) error {
	cmd, err := d.successor()
	if err != nil {
		return err
	}
	s := &succession{timeout: timeout, result: make(chan error, 1)}
	if s.listeners, err = d.handover.Files(); err != nil {
		return err
	}
	starting, cancel := s.limit(ctx)
	defer cancel()
	if s.next, err = handover.Start(starting, cmd, d.lock.File(), s.listeners, systemd.Of(ctx, os.Getpid()) != ""); err == nil {
		if err = d.offerAfterBuilds(ctx, s); err == nil {
			return <-s.result
		}
		s.next.Abort(0)
	}
	s.listeners.Close()
	return err
}

// offerAfterBuilds passes a succession to serve once it would interrupt no build. Builds run in this process, which also has their secrets.
func (d *daemon) offerAfterBuilds(ctx context.Context, s *succession) error {
	ctx, cancel := context.WithTimeoutCause(ctx, s.timeout, fmt.Errorf("template builds are still running after %s: retry later, or raise --timeout", s.timeout))
	defer cancel()
	release, idle := d.holdBuilds()
	if !idle {
		d.log.InfoContext(ctx, "the reload waits for template builds")
	}
	for ; !idle; release, idle = d.holdBuilds() {
		if !retry.Wait(ctx, buildPoll) || d.stopping.Load() {
			return cmp.Or(context.Cause(ctx), handover.ErrStopped)
		}
	}
	select {
	case d.successions <- s:
		return nil // after a failure, this process starts a new server
	case <-ctx.Done():
		release()
		return context.Cause(ctx)
	}
}

// holdBuilds reports whether this process has no build. Its server then starts none until release is called.
func (d *daemon) holdBuilds() (release func(), idle bool) {
	busy := func() bool { return d.node != nil && d.node.agent.IsBuilding() }
	if s := d.leading.Load(); s != nil {
		return s.Templates.Builds.Release, s.Templates.Builds.Hold(busy)
	}
	return func() {}, !busy()
}

func (s *succession) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, s.timeout, fmt.Errorf("the daemon was not ready within %s", s.timeout))
}

// withdraw ends this daemon's work for clients, except for what it can continue through the next one.
func (d *daemon) withdraw(ctx context.Context) {
	d.log.InfoContext(ctx, "reloading; open connections continue")
	if d.handover.CloseGate(); d.group != nil {
		d.group.retire(ctx)
	}
	s := d.leading.Load()
	if s != nil {
		s.endStreams()
	}
	if s != nil || !d.roles.Server { // what a standby has forwarded needs none of its loops
		d.handover.Drain(ctx)
	}
	if d.handover.Withdraw(); d.proxy != nil {
		d.proxy.handler.DismissClients()
	}
	d.announceNodeShutdown(ctx)
}

// handOver gives the data directory to the successor. After an error, this process has it again, and s has the listeners.
func (d *daemon) handOver(ctx context.Context, s *succession) error {
	starting, cancel := s.limit(ctx)
	defer cancel()
	err := s.next.Proceed(starting)
	if err == nil {
		d.systemd.send(fmt.Sprintf("MAINPID=%d", s.next.PID()))
		d.log.InfoContext(ctx, "reloaded; this process only finishes its connections", slog.Int("pid", os.Getpid()), slog.Int("successor_pid", s.next.PID()))
		d.lock.Leave()
		s.listeners.Close()
		debug.FreeOSMemory()
	} else {
		s.next.Abort(StopTimeout(d.cfg))
		err = errors.Join(err, d.lock.Reclaim())
	}
	s.result <- err
	return err
}

// finish serves the remaining connections of a daemon that has withdrawn, and then closes them.
func (d *daemon) finish(ctx context.Context) {
	defer d.stopLasting()
	var p handover.Proxy
	if d.proxy != nil {
		p = d.proxy.handler
		defer d.proxy.handler.Close() // nothing would end its requests during shutdown-grace
	}
	d.handover.Finish(ctx, p, d.version, d.cfg.ReloadGrace)
}

// awaitMembers delays the clients of a reloaded daemon until it has reconnected, because they expect no interruption.
func (d *daemon) awaitMembers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, leaderWaitTimeout)
	defer cancel()
	if d.server != nil {
		d.server.settle(ctx, "")
		return
	}
	if d.group != nil && d.node != nil {
		_ = d.node.uplink.wait(ctx) // continue without a leader
	}
	if d.proxy != nil {
		d.proxy.wait(ctx)
	}
}

// isTraffic reports whether a request on the Unix socket is for a sandbox.
func isTraffic(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/sandbox/") }

// hostProxy is the proxy as the server sees it. It includes the traffic of the finishing processes.
type hostProxy struct {
	*proxy.Proxy
	handover *handover.Daemon
}

// Activities returns the activity of the sandboxes that were used after since, and possibly of others.
func (p hostProxy) Activities(since time.Time) []types.Activity {
	return p.handover.Activities(p.Proxy, since)
}
