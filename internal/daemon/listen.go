package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/daemon/handover"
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

// listeners are the endpoints of one run. After a reload, the lasting ones outlive the roles.
type listeners struct {
	handover *handover.Daemon
	log      *slog.Logger
	// inherited means that the clients of an earlier run are waiting on the sockets.
	inherited bool
	endpoints []*endpoint
	// successions passes a reload to the roles, which store it in leaving when they start to stop.
	successions chan *succession
	leaving     atomic.Pointer[succession]
	// stopLasting stops the endpoints that are still running after a reload, and waits for them.
	stopLasting func()
}

func newListeners(dataDir string, inherited handover.Files, log *slog.Logger) *listeners {
	ls := &listeners{handover: handover.New(dataDir), log: log, inherited: inherited != nil, successions: make(chan *succession)}
	ls.handover.Inherit(inherited)
	return ls
}

// listen is listenTCP for clients. A reload inherits the socket.
func (ls *listeners) listen(ctx context.Context, setting, addr string) (net.Listener, error) {
	return ls.handover.ListenLasting(ctx, addr, func(ctx context.Context, addr string) (net.Listener, error) { return listenTCP(ctx, setting, addr) })
}

// listenPublic opens a listener for clients. A loopback listener binds both 127.0.0.1 and ::1, because names under localhost resolve to
// both.
func (ls *listeners) listenPublic(ctx context.Context, setting, addr string) (net.Listener, error) {
	l, err := ls.listen(ctx, setting, addr)
	if err != nil {
		return nil, err
	}
	twin, ok := otherLoopback(l.Addr())
	if !ok {
		return l, nil
	}
	second, err := ls.listen(ctx, setting, twin)
	if errors.Is(err, syscall.EADDRINUSE) {
		ls.log.WarnContext(ctx, "another process uses this port on the other loopback address; some clients may connect to it instead",
			slog.String("addr", twin), slog.String("setting", setting))
	}
	if err != nil {
		return l, nil //nolint:nilerr // the host may support only one IP version
	}
	return socket.Join(l, second), nil
}

func (ls *listeners) add(f *endpoint) { ls.endpoints = append(ls.endpoints, f) }

func (ls *listeners) addLasting(f *endpoint) {
	f.lasts = true
	ls.add(f)
}

// serve serves the endpoints until ctx is done. After a reload, the lasting ones continue until stopLasting.
func (ls *listeners) serve(ctx context.Context, fronts *errgroup.Group, grace time.Duration) {
	var lasting sync.WaitGroup
	lastingCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	ls.stopLasting = func() { stop(); lasting.Wait() }
	for _, f := range ls.endpoints {
		if !f.lasts {
			fronts.Go(func() error { return f.run(ctx, grace) })
			continue
		}
		result := make(chan error, 1)
		lasting.Go(func() { result <- f.run(lastingCtx, grace) })
		fronts.Go(func() error {
			select {
			case err := <-result:
				return err
			case <-ctx.Done():
			}
			if ls.leaving.Load() != nil {
				return nil
			}
			stop()
			return <-result
		})
	}
}

// close closes the sockets that a failed start has not served.
func (ls *listeners) close() {
	ls.handover.CloseUnused()
	for _, f := range ls.endpoints {
		if !f.lasts || ls.leaving.Load() == nil {
			_ = f.listener.Close() // already closed if it was served
		}
	}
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
