package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// maxConns limits a listener's connections, including handshakes. Excess connections are closed immediately.
const maxConns = 16384

// Identify returns the member at the other end of a verified TLS connection. Errors: ErrDenied if it has been removed.
type Identify func(tls.ConnectionState) (types.Member, error)

// ListenerConfig configures a Listener.
type ListenerConfig struct {
	Node types.NodeID
	// TLS is the server configuration. A verified client certificate is required.
	TLS      *tls.Config
	Identify Identify
	// Handlers serve the streams. Handlers.RPC is ignored.
	Handlers Handlers
	Logger   *slog.Logger
}

// Listener accepts the streams that other members open directly to a node.
type Listener struct {
	cfg    ListenerConfig
	accept *acceptor

	mu   sync.Mutex
	open map[*tls.Conn]types.Member
}

// NewListener returns a listener that Serve runs.
func NewListener(cfg ListenerConfig) *Listener {
	cfg.Handlers.RPC = nil
	return &Listener{cfg: cfg, accept: newAcceptor(cfg.Handlers), open: make(map[*tls.Conn]types.Member)}
}

// Drop closes the connections of the members for which gone returns true.
func (l *Listener) Drop(gone func(types.Member) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c, m := range l.open {
		if gone(m) {
			_ = c.NetConn().Close()
		}
	}
}

// Recheck closes the connections that Identify now rejects.
func (l *Listener) Recheck() {
	l.mu.Lock()
	open := slices.Collect(maps.Keys(l.open))
	l.mu.Unlock()
	for _, c := range open {
		if _, err := l.cfg.Identify(c.ConnectionState()); err != nil {
			_ = c.NetConn().Close()
		}
	}
}

// enter records a connection's member until leave is called.
func (l *Listener) enter(c *tls.Conn, m types.Member) (leave func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[c] = m
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.open, c)
	}
}

// Serve accepts connections on ln until ctx is canceled. It then closes them and waits for their goroutines.
func (l *Listener) Serve(ctx context.Context, ln net.Listener) error {
	return ServeConns(ctx, ln, l.cfg.Logger, l.take)
}

func (l *Listener) take(ctx context.Context, raw net.Conn) error {
	c, err := Accept(ctx, raw, l.cfg.TLS, protoDirect)
	if err != nil {
		return err
	}
	from, err := l.cfg.Identify(c.ConnectionState())
	if err == nil {
		defer l.enter(c, from)()
		_, err = l.cfg.Identify(c.ConnectionState()) // a Recheck before enter did not find this connection
	}
	if err != nil {
		reject(c, err)
		return err
	}
	h, err := takeHead(c)
	if err != nil {
		return err
	}
	if err := l.allows(from, &h); err != nil {
		reject(c, err)
		return err
	}
	l.accept.serve(ctx, c, from, h, func(net.Conn) net.Conn { return direct{c} })
	return nil
}

func (l *Listener) allows(from types.Member, h *Head) error {
	if h.From != (types.Member{}) {
		return errdefs.Deniedf("%s may not open streams for others", from)
	}
	if h.Node != l.cfg.Node {
		return errdefs.NotFoundf("a stream to node %.20q reached node %s", string(h.Node), l.cfg.Node)
	}
	return MayOpen(from.Role, h.Kind)
}

// ServeConns runs take for each connection until ctx is canceled, and closes the connection when take returns. It closes the listener and waits for all calls to return.
func ServeConns(ctx context.Context, ln net.Listener, log *slog.Logger, take func(context.Context, net.Conn) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var taken sync.WaitGroup
	defer taken.Wait()
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	slots := make(chan struct{}, maxConns)
	for {
		c, err := acceptConn(ctx, ln)
		if err != nil {
			if ctx.Err() != nil {
				return nil // closed by the cancellation
			}
			return fmt.Errorf("accept connection: %w", err)
		}
		select {
		case slots <- struct{}{}:
		default:
			_ = c.Close()
			continue
		}
		taken.Go(func() {
			defer func() { <-slots }()
			defer func() { _ = c.Close() }()
			defer context.AfterFunc(ctx, func() { abort(c) })()
			if err := take(ctx, c); err != nil && ctx.Err() == nil {
				log.DebugContext(ctx, "connection refused", slog.String("remote", c.RemoteAddr().String()), slog.Any("err", err))
			}
		})
	}
}

// acceptConn accepts the next connection. It retries temporary errors, such as running out of descriptors.
func acceptConn(ctx context.Context, ln net.Listener) (net.Conn, error) {
	for {
		c, err := ln.Accept()
		if err == nil {
			tune(c)
			return c, nil
		}
		var passing interface{ Temporary() bool } // net.Error's Temporary is deprecated, but accept still sets it
		if !errors.As(err, &passing) || !passing.Temporary() || !retry.Wait(ctx, 50*time.Millisecond) {
			return nil, err
		}
	}
}

func handshake(ctx context.Context, c *tls.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := c.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("tls: %w", err)
	}
	return nil
}
