package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// headerTimeout limits how long a client may take to send the request headers. Bodies and responses have no limit.
const headerTimeout = 30 * time.Second

// idleTimeout is how long an idle connection stays open. It exceeds the idle timeouts of clients, so that they close first and no request
// races with a close. TCP keep-alive detects dead clients. HTTP/2 PING would not work, because some SDKs read from a connection only during
// a call.
const idleTimeout = 620 * time.Second

// endpoint is a listener and its server.
type endpoint struct {
	name     string
	listener net.Listener
	server   *http.Server
	// serve, if set, serves instead of server, with the same contract as run.
	serve func(ctx context.Context, grace time.Duration) error
	// drainer, if set, is the listener.
	drainer *socket.Drainer
	// lasts means that the connections continue after a reload.
	lasts bool
}

// listenTCP opens a TCP listener. Its error names the setting to change.
func listenTCP(ctx context.Context, setting, addr string) (net.Listener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false) // such a socket accepts no filter, which Quiesce needs
	l, err := config.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w; choose another address with --%s, or run `cloister doctor` to find the process that uses it", addr, err, setting)
	}
	return l, nil
}

// listen is listenTCP for clients. A reload inherits the socket.
func (d *daemon) listen(ctx context.Context, setting, addr string) (net.Listener, error) {
	return d.handover.ListenLasting(ctx, addr, func(ctx context.Context, addr string) (net.Listener, error) { return listenTCP(ctx, setting, addr) })
}

// newEndpoint returns an HTTP/1.1 and HTTP/2 server. It uses TLS if the listener provides it.
func newEndpoint(name string, l net.Listener, h http.Handler) *endpoint {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	return &endpoint{name: name, listener: l, server: &http.Server{
		Handler: h, Protocols: &protocols, ConnContext: socket.WithConn,
		ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: 256 << 10,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: 2048, MaxReceiveBufferPerStream: 4 << 20, MaxReceiveBufferPerConnection: 16 << 20,
		},
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // handlers log real errors; the rest is noise from clients
	}}
}

// newDrainingEndpoint returns an endpoint whose shutdown first lets the SDKs move to another server.
func newDrainingEndpoint(name string, l net.Listener, met security, h http.Handler) *endpoint {
	drainer := socket.NewDrainer(l, met.listener, httpio.NeedsDrain)
	f := newEndpoint(name, drainer, drainer.Handler(h))
	f.drainer = drainer
	return f
}

// run serves until ctx is done, then waits up to grace for in-flight requests.
func (f *endpoint) run(ctx context.Context, grace time.Duration) error {
	if f.serve != nil {
		return f.serve(ctx, grace)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		<-ctx.Done()
		if f.drainer != nil {
			drainCtx, stop := context.WithTimeout(context.WithoutCancel(ctx), grace)
			defer stop()
			f.drainer.Drain(drainCtx)
		}
		stopCtx, stop := context.WithTimeout(context.WithoutCancel(ctx), grace)
		defer stop()
		if f.server.Shutdown(stopCtx) != nil {
			_ = f.server.Close() // long-lived streams never finish
		}
	})
	if err := f.server.Serve(f.listener); err != nil && !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve %s: %w", f.name, err)
	}
	return nil
}
