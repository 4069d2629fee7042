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
func (rs *roles) isReady() bool {
	return rs.ready.Load() && !rs.stopping.Load() && (rs.proxy == nil || rs.proxy.table == nil || rs.proxy.table.Ready())
}

// announceShutdown announces the shutdown before the listeners close. It fails /readyz and, on a member, notifies the server.
func (rs *roles) announceShutdown(ctx context.Context) {
	rs.stopping.Store(true)
	if rs.proxy != nil {
		rs.proxy.handler.DismissClients() // a load balancer cannot move the connections that clients keep alive
	}
	if rs.group != nil {
		rs.group.retire(ctx)
	}
	rs.announceNodeShutdown(ctx)
	if rs.proxy == nil || rs.proxy.table == nil || !rs.proxy.member.link.Connected() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownNoticeTimeout)
	defer cancel()
	if err := rs.proxy.table.Leave(ctx); err != nil {
		rs.log.WarnContext(ctx, "cannot notify the server that this proxy is stopping", slog.Any("err", err))
	}
}

func (rs *roles) announceNodeShutdown(ctx context.Context) {
	if rs.node != nil && rs.member != nil && rs.member.link.Connected() {
		ctx, cancel := context.WithTimeout(ctx, shutdownNoticeTimeout)
		defer cancel()
		rs.node.agent.AnnounceShutdown(ctx)
	}
}

// drainCalls lets a joined node finish the server's calls in flight.
func (rs *roles) drainCalls(ctx context.Context) {
	if rs.node == nil || rs.member == nil || rs.hostStops.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rs.cfg.ShutdownGrace)
	defer cancel()
	rs.member.calls.Drain(ctx)
}

// linger delays a proxy's shutdown after announceShutdown. A joined proxy first lets the load balancers that poll /readyz remove it.
// linger returns early on a signal or when ctx is done.
func (rs *roles) linger(ctx context.Context) {
	if rs.proxy == nil {
		return
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	if rs.proxy.table != nil && rs.cfg.ProxyDrainDelay > 0 {
		rs.log.InfoContext(ctx, "accepting connections until proxy-drain-delay has passed; send another signal to stop now", slog.Duration("for", rs.cfg.ProxyDrainDelay))
		sleepUntil(ctx, time.Now().Add(rs.cfg.ProxyDrainDelay))
	}
	if deadline := rs.commandsDeadline.Load(); deadline != nil && !rs.hostStops.Load() {
		rs.awaitClients(ctx, *deadline)
	}
}

// awaitClients waits for the API calls that this server has forwarded, such as waiting creates, and then for the open commands.
func (rs *roles) awaitClients(ctx context.Context, deadline time.Time) {
	if rs.group == nil && rs.openCommands() == 0 {
		return
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	rs.log.InfoContext(ctx, "waiting for open commands; send another signal to stop now", slog.Time("until", deadline))
	rs.systemd.extendStop(max(time.Until(deadline), 0)+StopTimeout(rs.cfg), "waiting for open commands")
	if rs.group != nil {
		rs.group.elector.AwaitClients(ctx)
	}
	for rs.openCommands() > 0 && ctx.Err() == nil && sleepUntil(ctx, time.Now().Add(commandsPollInterval)) {
	}
}

// dismissClients makes a stopping server respond to what it has forwarded, shortly before the end of shutdown-grace would cut that off.
func (rs *roles) dismissClients() {
	if rs.group != nil {
		time.AfterFunc(rs.cfg.ShutdownGrace-rs.cfg.ShutdownGrace/10, rs.group.elector.DismissClients)
	}
}

// openCommands returns the number of SDK commands that a stop would fail.
func (rs *roles) openCommands() int {
	if rs.proxy == nil {
		return rs.listeners.handover.Commands()
	}
	return rs.listeners.handover.Commands() + rs.proxy.handler.Commands()
}

// proxySelf returns the status that a joined proxy reports to the server.
func (rs *roles) proxySelf(p *proxy.Proxy) routetable.Self {
	connections, requests := p.Open()
	address := rs.cfg.PublicProxyURL
	if u, err := url.Parse(address); err == nil && reachableViaLocalhost(u.Hostname()) {
		address = "" // clients reach it through a reverse proxy
		if rs.cfg.Domain != "" {
			address = "https://sandbox." + rs.cfg.Domain
		}
	}
	return routetable.Self{
		Version: rs.Version, Address: address, Started: rs.startedAt.UTC(), Connections: connections, Requests: requests,
	}
}

// withHealth adds /healthz and /readyz to next. They reveal nothing except liveness and readiness.
func (rs *roles) withHealth(next http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", next)
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "ok\n") // the client may have disconnected
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if !rs.isReady() {
			http.Error(w, "not ready", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n") // likewise
	})
	return mux
}
