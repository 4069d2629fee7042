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

// isReady reports whether the process should receive requests: it has started, is not stopping, and, if it is a joined proxy, has the
// routing table.
func (d *daemon) isReady() bool {
	return d.ready.Load() && !d.stopping.Load() && (d.proxy == nil || d.proxy.table == nil || d.proxy.table.Ready())
}

// announceShutdown announces the shutdown before the listeners close. It fails /readyz and, on a member, notifies the server.
func (d *daemon) announceShutdown(ctx context.Context) {
	d.stopping.Store(true)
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

// linger delays a joined proxy's shutdown after depart, so that load balancers that poll /readyz remove it before its listener closes. It
// returns early on a signal or when ctx is done.
func (d *daemon) linger(ctx context.Context) {
	if d.proxy == nil || d.proxy.table == nil || d.cfg.ProxyDrainDelay == 0 {
		return
	}
	again := make(chan os.Signal, 1)
	signal.Notify(again, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(again)
	d.log.InfoContext(ctx, "accepting connections until proxy-drain-delay has passed; send another signal to stop now", slog.Duration("for", d.cfg.ProxyDrainDelay))
	wait := time.NewTimer(d.cfg.ProxyDrainDelay)
	defer wait.Stop()
	select {
	case <-ctx.Done():
	case <-again:
	case <-wait.C:
	}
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
