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

// serveReload replaces this process with one of the installed binary, and responds when that is ready or has failed. rs got the request.
func (p *process) serveReload(w http.ResponseWriter, r *http.Request, rs *roles) {
	timeout, _ := time.ParseDuration(r.URL.Query().Get("timeout")) // 0 after an error
	w.Header().Set("Connection", "close")
	_ = httpio.JSON(w, http.StatusOK, p.reload(r.Context(), rs, cmp.Or(max(timeout, 0), upgrade.DefaultTimeout))) // the client may have disconnected
}

func (p *process) reload(ctx context.Context, rs *roles, timeout time.Duration) upgrade.ReloadResult {
	busy := upgrade.ReloadResult{Error: "another reload is in progress"}
	if !p.reloading.TryLock() {
		return busy
	}
	defer p.reloading.Unlock()
	if p.Predecessor.Waits() || rs.listeners.leaving.Load() != nil {
		return busy
	}
	if obstacle := rs.reloadObstacle(ctx); obstacle != "" {
		return upgrade.ReloadResult{Obstacle: obstacle}
	}
	if err := p.startSuccessor(ctx, rs, timeout); err != nil {
		p.log.ErrorContext(ctx, "not reloaded; the previous binary and settings remain in effect", slog.Any("err", err))
		return upgrade.ReloadResult{Error: err.Error()}
	}
	return upgrade.ReloadResult{}
}

// reloadObstacle returns why this daemon cannot reload, or "". Whatever supervises it must be able to follow a new process.
func (rs *roles) reloadObstacle(ctx context.Context) string {
	switch unit := systemd.Of(ctx, os.Getpid()); {
	case rs.Successor == nil || rs.InPod || unit == "" && !isDetached():
		return "the daemon runs in the foreground: restart it, or send it SIGHUP to reload the scheduler settings"
	case unit != "" && unit.Property(ctx, "NotifyAccess") == "none":
		return fmt.Sprintf("%s cannot follow a new process: set Type=notify in that unit, and restart it", unit)
	case !rs.ready.Load() || rs.stopping.Load():
		return "the daemon is starting or stopping: try again, or restart it"
	}
	return ""
}

func (p *process) startSuccessor(ctx context.Context, rs *roles, timeout time.Duration) error {
	cmd, err := p.Successor()
	if err != nil {
		return err
	}
	s := &succession{timeout: timeout, result: make(chan error, 1)}
	if s.listeners, err = rs.listeners.handover.Files(); err != nil {
		return err
	}
	starting, cancel := s.limit(ctx)
	defer cancel()
	if s.next, err = handover.Start(starting, cmd, p.lock.File(), s.listeners, systemd.Of(ctx, os.Getpid()) != ""); err == nil {
		if err = rs.offerAfterBuilds(ctx, s); err == nil {
			return <-s.result
		}
		s.next.Abort(0)
	}
	s.listeners.Close()
	return err
}

// offerAfterBuilds passes a succession to serve once it would interrupt no build. Builds run in this process, which also has their secrets.
func (rs *roles) offerAfterBuilds(ctx context.Context, s *succession) error {
	ctx, cancel := context.WithTimeoutCause(ctx, s.timeout, fmt.Errorf("template builds are still running after %s: retry later, or raise --timeout", s.timeout))
	defer cancel()
	release, idle := rs.holdBuilds()
	if !idle {
		rs.log.InfoContext(ctx, "the reload waits for template builds")
	}
	for ; !idle; release, idle = rs.holdBuilds() {
		if !retry.Wait(ctx, buildPoll) || rs.stopping.Load() {
			return cmp.Or(context.Cause(ctx), handover.ErrStopped)
		}
	}
	select {
	case rs.listeners.successions <- s:
		return nil // after a failure, this process starts a new server
	case <-ctx.Done():
		release()
		return context.Cause(ctx)
	}
}

// holdBuilds reports whether this process has no build. Its server then starts none until release is called.
func (rs *roles) holdBuilds() (release func(), idle bool) {
	busy := func() bool { return rs.node != nil && rs.node.agent.IsBuilding() }
	if s := rs.leading.Load(); s != nil {
		return s.Templates.Builds.Release, s.Templates.Builds.Hold(busy)
	}
	return func() {}, !busy()
}

func (s *succession) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, s.timeout, fmt.Errorf("the daemon was not ready within %s", s.timeout))
}

// withdraw ends this daemon's work for clients, except for what it can continue through the next one.
func (rs *roles) withdraw(ctx context.Context) {
	rs.log.InfoContext(ctx, "reloading; open connections continue")
	if rs.listeners.handover.CloseGate(); rs.group != nil {
		rs.group.retire(ctx)
	}
	s := rs.leading.Load()
	if s != nil {
		s.endStreams()
	}
	if s != nil || !rs.Roles.Server { // what a standby has forwarded needs none of its loops
		rs.listeners.handover.Drain(ctx)
	}
	if rs.listeners.handover.Withdraw(); rs.proxy != nil {
		rs.proxy.handler.DismissClients()
	}
	rs.announceNodeShutdown(ctx)
}

// handOver gives the data directory to the successor, and waits for the remaining connections. If the successor fails, this process has the
// directory and the sockets again. handOver reports whether it must then run new roles.
func (p *process) handOver(ctx context.Context, s *succession) (again bool) {
	starting, cancel := s.limit(ctx)
	defer cancel()
	if err := s.next.Proceed(starting); err != nil {
		s.next.Abort(StopTimeout(p.settings))
		err = errors.Join(err, p.lock.Reclaim())
		s.result <- err
		if ctx.Err() != nil || errors.Is(err, handover.ErrStopped) {
			s.listeners.Close()
			return false
		}
		p.sockets = s.listeners
		return true
	}
	p.systemd.send(fmt.Sprintf("MAINPID=%d", s.next.PID()))
	p.log.InfoContext(ctx, "reloaded; this process only finishes its connections", slog.Int("pid", os.Getpid()), slog.Int("successor_pid", s.next.PID()))
	p.lock.Leave()
	s.listeners.Close()
	debug.FreeOSMemory()
	s.result <- nil
	p.finishing.Wait()
	return false
}

// finish serves the remaining connections of a daemon that has withdrawn, and then closes them.
func (rs *roles) finish(ctx context.Context) {
	defer rs.listeners.stopLasting()
	var p handover.Proxy
	if rs.proxy != nil {
		p = rs.proxy.handler
		defer rs.proxy.handler.Close() // nothing would end its requests during shutdown-grace
	}
	rs.listeners.handover.Finish(ctx, p, rs.Version, rs.cfg.ReloadGrace)
}

// awaitMembers delays the clients of a reloaded daemon until it has reconnected, because they expect no interruption.
func (rs *roles) awaitMembers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, leaderWaitTimeout)
	defer cancel()
	if rs.server != nil {
		rs.server.settle(ctx, "")
		return
	}
	if rs.group != nil && rs.node != nil {
		_ = rs.node.uplink.wait(ctx) // continue without a leader
	}
	if rs.proxy != nil {
		rs.proxy.wait(ctx)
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
