package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// Limits for clients. Streams may be idle indefinitely, so only headers and idle connections have timeouts; MaxConnections limits the rest.
// TCP keep-alive detects dead clients. An HTTP/2 PING would not work, because some SDKs read from a connection only during a call.
const (
	readHeaderTimeout = 15 * time.Second
	idleTimeout       = 620 * time.Second // what the SDKs' other hosts allow
	maxHeaderBytes    = 64 << 10
	maxStreams        = 2048 // an SDK opens up to 2000 concurrent streams
	streamWindow      = 4 << 20
	connWindow        = 16 << 20
	abortFlushTimeout = time.Second // for sending error responses to the requests that a shutdown aborted
)

// ServeOptions configure Serve.
type ServeOptions struct {
	// TLS enables TLS. HTTP/2 is offered if NextProtos contains h2. Nil means plain HTTP/1.1, and HTTP/2 with prior knowledge.
	TLS *tls.Config
	// Plain reports whether a client may omit TLS, which is then detected from its first byte. Nil requires TLS for all clients.
	Plain func(net.Conn) bool
	// Handler serves everything that goes through net/http: HTTP/2, Foreign hosts and, with HTTP1Standard, all requests. It must pass
	// requests that are not Foreign to the Proxy. Nil means the Proxy itself.
	Handler http.Handler
	// Foreign reports whether a raw Host header, including any port, refers to something other than a sandbox, such as the API. Such a
	// connection stays with net/http from then on. Nil matches no host.
	Foreign func(host string) bool
	// Grace overrides Config.DrainTimeout if it is not 0.
	Grace time.Duration
}

// Serve serves the listener until ctx is canceled. It then closes the listener, drains the open requests, aborts the rest and closes the
// Proxy. It returns nil after a cancellation, and otherwise the listener's error.
func (p *Proxy) Serve(ctx context.Context, l net.Listener, opt ServeOptions) error {
	bounded := p.bound(l)
	if opt.Handler == nil {
		opt.Handler = p
	}
	opt.TLS = p.resolver.rules.withHTTP1ForPython(opt.TLS, opt.Foreign)
	srv := p.server(opt.Handler)
	opt.Grace = orDefault(opt.Grace, p.drainTimeout)
	if p.http1 == HTTP1Standard {
		return p.serveStandard(ctx, bounded, srv, opt)
	}
	s := &fastServer{
		proxy: p, listener: bounded, tls: opt.TLS, plain: opt.Plain, foreign: opt.Foreign, standard: srv, handOver: newHandOver(l.Addr()),
		grace: opt.Grace, stall: p.stallTimeout, open: make(map[*clientConn]struct{}),
	}
	return s.run(ctx)
}

// serveStandard leaves everything to net/http.
func (p *Proxy) serveStandard(ctx context.Context, l net.Listener, srv *http.Server, opt ServeOptions) error {
	addr := l.Addr()
	if opt.TLS != nil {
		l = socket.Secure(l, opt.TLS, opt.Plain)
	}
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error { return serve(srv, l, addr) })
	group.Go(func() error {
		<-groupCtx.Done()
		p.shutdown(context.WithoutCancel(groupCtx), srv, opt.Grace)
		return nil
	})
	return group.Wait()
}

// Close aborts all open requests, including upgraded connections, rejects new ones and waits for all to finish. Callers with their own
// http.Server must call it right after that server's Shutdown.
func (p *Proxy) Close() {
	p.forwarder.guests.close(errShutdown)
	p.forwarder.guests.joined.Wait()
}

func serve(srv *http.Server, ln net.Listener, addr net.Addr) error {
	drainer := socket.NewDrainer(ln, func(l net.Listener) net.Listener { return l }, func(r *http.Request) bool { return r.ProtoMajor == 2 })
	srv.Handler = drainer.Handler(srv.Handler) // for DismissClients
	if err := srv.Serve(drainer); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve sandbox traffic on %s: %w", addr, err)
	}
	return nil
}

func (p *Proxy) server(handler http.Handler) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Handler:           handler,
		Protocols:         &protocols,
		ConnContext:       socket.WithConn,
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(p.logger.Handler(), slog.LevelDebug),
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          maxStreams,
			MaxReceiveBufferPerStream:     streamWindow,
			MaxReceiveBufferPerConnection: connWindow,
		},
	}
}

func (p *Proxy) shutdown(ctx context.Context, srv *http.Server, grace time.Duration) {
	drain, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	_ = srv.Shutdown(drain) // the remaining requests are aborted next
	p.forwarder.guests.close(errShutdown)
	last, cancelLast := context.WithTimeout(ctx, abortFlushTimeout)
	defer cancelLast()
	_ = srv.Shutdown(last)
	_ = srv.Close()
	p.Close()
}

// boundedListener accepts no more connections than it has slots.
type boundedListener struct {
	net.Listener
	slots chan struct{}
	done  chan struct{}
	once  sync.Once
	open  *atomic.Int64
}

// bound limits the connections of a listener, and the share of each client address.
func (p *Proxy) bound(l net.Listener) *boundedListener {
	l = socket.Limit(l, p.maxConnections, p.trusted...) // only its shares take effect, because the slots run out first
	return &boundedListener{Listener: l, slots: make(chan struct{}, p.maxConnections), done: make(chan struct{}), open: &p.connections}
}

// Accept waits for a slot, then for a connection.
func (l *boundedListener) Accept() (net.Conn, error) {
	select {
	case l.slots <- struct{}{}:
	case <-l.done:
		return nil, net.ErrClosed
	}
	conn, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
		return nil, err
	}
	l.open.Add(1)
	return socket.OnClose(conn, func() { l.open.Add(-1); <-l.slots }), nil
}

// Close closes the listener and unblocks Accept.
func (l *boundedListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return l.Listener.Close()
}
