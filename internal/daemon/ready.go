package daemon

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/proxy/routetable"
)

// shutdownNoticeTimeout is how long a stopping node or proxy tries to notify the server.
const shutdownNoticeTimeout = 2 * time.Second

// commandsPollInterval is how often a stopping daemon counts the open commands.
const commandsPollInterval = 100 * time.Millisecond

// isReady reports whether the process should receive requests: it has started, is not stopping, and, if it is a joined proxy, has the
// routing table.
func (d *daemon) isReady() bool {
	return d.ready.Load() && !d.stopping.Load() && (d.proxy == nil || d.proxy.table == nil || d.proxy.table.Ready())
}

// announceShutdown announces the shutdown before the listeners close. It fails /readyz and, on a member, notifies the server.
func (d *daemon) announceShutdown(ctx context.Context) {
	d.stopping.Store(true)
	if d.proxy != nil {
		d.proxy.handler.DismissClients() // a load balancer cannot move the connections that clients keep alive
	}
	if d.group != nil {
		d.group.retire(ctx)
	}
	d.announceNodeShutdown(ctx)
	if d.proxy == nil || d.proxy.table == nil || !d.proxy.member.link.Connected() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownNoticeTimeout)
	defer cancel()
	if err := d.proxy.table.Leave(ctx); err != nil {
		d.log.WarnContext(ctx, "cannot notify the server that this proxy is stopping", slog.Any("err", err))
	}
}

func (d *daemon) announceNodeShutdown(ctx context.Context) {
	if d.node != nil && d.member != nil && d.member.link.Connected() {
		ctx, cancel := context.WithTimeout(ctx, shutdownNoticeTimeout)
		defer cancel()
		d.node.agent.AnnounceShutdown(ctx)
	}
}

// drainCalls lets a joined node finish the server's calls in flight.
func (d *daemon) drainCalls(ctx context.Context) {
	if d.node == nil || d.member == nil || d.hostStops.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, d.cfg.ShutdownGrace)
	defer cancel()
	d.member.calls.Drain(ctx)
}

// linger delays a proxy's shutdown after announceShutdown. A joined proxy first lets the load balancers that poll /readyz remove it.
// linger returns early on a signal or when ctx is done.
func (d *daemon) linger(ctx context.Context) {
	if d.proxy == nil {
		return
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	if d.proxy.table != nil && d.cfg.ProxyDrainDelay > 0 {
		d.log.InfoContext(ctx, "accepting connections until proxy-drain-delay has passed; send another signal to stop now", slog.Duration("for", d.cfg.ProxyDrainDelay))
		sleepUntil(ctx, time.Now().Add(d.cfg.ProxyDrainDelay))
	}
	if deadline := d.commandsDeadline.Load(); deadline != nil && !d.hostStops.Load() {
		d.awaitClients(ctx, *deadline)
	}
}

// awaitClients waits for the API calls that this server has forwarded, such as waiting creates, and then for the open commands.
func (d *daemon) awaitClients(ctx context.Context, deadline time.Time) {
	if d.group == nil && d.openCommands() == 0 {
		return
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	d.log.InfoContext(ctx, "waiting for open commands; send another signal to stop now", slog.Time("until", deadline))
	d.systemd.extendStop(max(time.Until(deadline), 0)+StopTimeout(d.cfg), "waiting for open commands")
	if d.group != nil {
		d.group.elector.AwaitClients(ctx)
	}
	for d.openCommands() > 0 && ctx.Err() == nil && sleepUntil(ctx, time.Now().Add(commandsPollInterval)) {
	}
}

// dismissClients makes a stopping server respond to what it has forwarded, shortly before the end of shutdown-grace would cut that off.
func (d *daemon) dismissClients() {
	if d.group != nil {
		time.AfterFunc(d.cfg.ShutdownGrace-d.cfg.ShutdownGrace/10, d.group.elector.DismissClients)
	}
}

// openCommands returns the number of SDK commands that a stop would fail.
func (d *daemon) openCommands() int {
	if d.proxy == nil {
		return d.handover.Commands()
	}
	return d.handover.Commands() + d.proxy.handler.Commands()
}

// proxySelf returns the status that a joined proxy reports to the server.
func (d *daemon) proxySelf(p *proxy.Proxy) routetable.Self {
	connections, requests := p.Open()
	address := d.cfg.PublicProxyURL
	if u, err := url.Parse(address); err == nil && reachableViaLocalhost(u.Hostname()) {
		address = "" // clients reach it through a reverse proxy
		if d.cfg.Domain != "" {
			address = "https://sandbox." + d.cfg.Domain
		}
	}
	return routetable.Self{
		Version: d.version, Address: address, Started: d.startedAt.UTC(), Connections: connections, Requests: requests,
	}
}

// withHealth adds /healthz and /readyz to next. They reveal nothing except liveness and readiness.
func (d *daemon) withHealth(next http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", next)
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "ok\n") // the client may have disconnected
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if !d.isReady() {
			http.Error(w, "not ready", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n") // likewise
	})
	return mux
}
