package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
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

	"github.com/cloister-dev/cloister/internal/lib/socket"
)

const (
	// stallTimeout is how long a client may stop reading. A suspended client gets at least 10 minutes.
	stallTimeout = 15 * time.Minute
	acceptPause  = 20 * time.Millisecond
	// firstRequestGrace is how long a shutdown waits for a connection's first request. Clients repeat a request only if a reused
	// connection closes.
	firstRequestGrace = 2 * time.Second
)

// fastServer serves HTTP/1.1 on one listener with the fast path. It hands connections to net/http if they use HTTP/2 or request a host that
// is not a sandbox.
type fastServer struct {
	proxy    *Proxy
	listener net.Listener
	tls      *tls.Config
	plain    func(net.Conn) bool
	foreign  func(host string) bool
	standard *http.Server
	handOver *handOver
	grace    time.Duration
	stall    time.Duration

	draining atomic.Bool
	overdue  atomic.Bool // firstRequestGrace has passed
	clients  sync.WaitGroup

	mu   sync.Mutex
	open map[*clientConn]struct{}
}

// run serves until ctx is canceled, and then shuts down gracefully.
func (s *fastServer) run(ctx context.Context) error {
	s.standard.ConnContext = withTLS
	s.standard.Handler = restoreTLSState(s.standard.Handler)
	group, groupCtx := errgroup.WithContext(ctx)
	accepting := make(chan struct{})
	group.Go(func() error {
		defer close(accepting)
		return s.accept(context.WithoutCancel(ctx))
	})
	group.Go(func() error { return serve(s.standard, s.handOver, s.listener.Addr()) })
	group.Go(func() error {
		<-groupCtx.Done()
		s.draining.Store(true)
		_ = s.listener.Close()
		<-accepting
		s.shutdown(context.WithoutCancel(ctx))
		return nil
	})
	return group.Wait()
}

func (s *fastServer) accept(ctx context.Context) error {
	for {
		conn, err := s.listener.Accept()
		var temporary interface{ Temporary() bool }
		switch {
		case err == nil:
			s.clients.Go(func() { s.serveConn(ctx, conn) })
		case errors.Is(err, net.ErrClosed):
			return s.closedBy(err)
		case errors.As(err, &temporary) && temporary.Temporary(): // for example, out of descriptors
			s.proxy.logger.WarnContext(ctx, "accept client", slog.Any("err", err))
			<-time.After(acceptPause)
		default:
			return fmt.Errorf("serve sandbox traffic on %s: %w", s.listener.Addr(), err)
		}
	}
}

// shutdown drains the open requests, aborts those that outlast the grace period, and waits for all goroutines.
func (s *fastServer) shutdown(ctx context.Context) {
	s.closeClients(clientIdle)
	late := time.AfterFunc(firstRequestGrace, func() {
		s.overdue.Store(true)
		s.closeClients(clientIdle)
	})
	defer late.Stop()
	over := make(chan struct{})
	go func() {
		s.clients.Wait()
		close(over)
	}()
	s.wait(ctx, over, s.grace)
	s.proxy.forwarder.guests.close(errShutdown)
	s.wait(ctx, over, abortFlushTimeout)
	_ = s.standard.Close()
	s.closeClients(clientBusy)
	<-over
	s.proxy.Close()
}

// wait waits up to d for both data paths to drain.
func (s *fastServer) wait(ctx context.Context, over <-chan struct{}, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_ = s.standard.Shutdown(ctx) // the remaining requests are aborted next
	select {
	case <-over:
	case <-ctx.Done():
	}
}

// closeClients closes the idle connections that are dispensable or, if state is clientBusy, all connections.
func (s *fastServer) closeClients(state int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.open {
		if c.dispensable() && c.state.CompareAndSwap(clientIdle, clientClosing) || state == clientBusy {
			_ = c.conn.SetDeadline(time.Unix(1, 0)) // its own goroutine closes it
		}
	}
}

func (s *fastServer) isForeign(host []byte) bool {
	return s.foreign != nil && s.foreign(string(host))
}

// serveConn serves one connection.
func (s *fastServer) serveConn(ctx context.Context, conn net.Conn) {
	c := &clientConn{server: s, conn: conn, remote: conn.RemoteAddr().String(), buf: make([]byte, clientBuffer)}
	c.address = addressOf(c.remote)
	for held, ok := conn.(*socket.ReleaseConn); ok; held, ok = held.Conn.(*socket.ReleaseConn) {
		c.conn = held.Conn
	}
	c.tcp = plainTCP(c.conn)
	limitStall(c.tcp, s.stall)
	s.enter(c)
	err := s.secure(ctx, c, conn)
	if err == nil {
		err = c.serve(ctx)
	}
	s.leave(c)
	if c.sandbox != "" {
		s.proxy.dedicated.remove(c)
	}
	if !errors.Is(err, errHandOver) || !s.give(c, conn) {
		_ = c.conn.Close()
		_ = conn.Close()
	}
}

// closedBy returns nil if the shutdown closed the listener, and an error otherwise.
func (s *fastServer) closedBy(err error) error {
	if s.draining.Load() {
		return nil
	}
	return fmt.Errorf("serve sandbox traffic on %s: %w", s.listener.Addr(), err)
}

func (s *fastServer) enter(c *clientConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[c] = struct{}{}
}

func (s *fastServer) leave(c *clientConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c)
}

// secure starts TLS if it is required or the client starts a handshake. Otherwise the bytes read stay buffered for the first request.
func (s *fastServer) secure(ctx context.Context, c *clientConn, conn net.Conn) error {
	if s.tls == nil {
		return nil
	}
	if s.plain != nil && s.plain(conn) {
		if err := c.fill(); err != nil {
			return err
		}
		if !socket.IsTLS(c.buf[0]) {
			return nil
		}
		conn = socket.Unread(conn, bytes.Clone(c.buf[:c.end]))
		c.end = 0
	}
	return s.handshake(ctx, c, conn)
}

// handshake performs the TLS handshake. It returns errHandOver if HTTP/2 was negotiated.
func (s *fastServer) handshake(ctx context.Context, c *clientConn, conn net.Conn) error {
	secured := tls.Server(conn, s.tls)
	c.conn, c.tcp, c.secure = secured, nil, true
	ctx, cancel := context.WithTimeout(ctx, readHeaderTimeout)
	defer cancel()
	if err := secured.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("handshake: %w", err)
	}
	if secured.ConnectionState().NegotiatedProtocol == "h2" {
		return errHandOver
	}
	if t, ok, _ := s.proxy.resolver.rules.fromLabel(hostname(secured.ConnectionState().ServerName), ""); ok { // an invalid name selects none
		c.sandbox = t.id
		s.proxy.dedicated.add(c)
	}
	return nil
}

// give hands a connection and its buffered bytes to net/http. It returns false once the server is shutting down.
func (s *fastServer) give(c *clientConn, conn net.Conn) bool {
	c.setDeadline(time.Time{})
	rest := c.buf[c.next:c.end]
	if !c.secure {
		return s.handOver.give(socket.Unread(conn, rest))
	}
	secured, ok := c.conn.(*tls.Conn)
	if !ok || secured.ConnectionState().NegotiatedProtocol == "h2" {
		return s.handOver.give(c.conn)
	}
	return s.handOver.give(&resumed{ReplayConn: socket.Unread(secured, rest), tls: secured})
}

// handOver is the listener that net/http gets its connections from.
type handOver struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
	addr  net.Addr
}

func newHandOver(addr net.Addr) *handOver {
	return &handOver{conns: make(chan net.Conn), done: make(chan struct{}), addr: addr}
}

func (h *handOver) give(c net.Conn) bool {
	select {
	case h.conns <- c:
		return true
	case <-h.done:
		return false
	}
}

// Accept waits for a connection.
func (h *handOver) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.done:
		return nil, net.ErrClosed
	}
}

// Close unblocks Accept.
func (h *handOver) Close() error {
	h.once.Do(func() { close(h.done) })
	return nil
}

// Addr returns the address of the real listener.
func (h *handOver) Addr() net.Addr { return h.addr }

// resumed is a TLS connection from which a request has already been read.
type resumed struct {
	*socket.ReplayConn
	tls *tls.Conn
}

type tlsKey struct{}

// withTLS stores a handed-over TLS connection in the context, because net/http cannot see through the wrapper.
func withTLS(ctx context.Context, conn net.Conn) context.Context {
	if r, ok := conn.(*resumed); ok {
		return context.WithValue(ctx, tlsKey{}, r.tls)
	}
	return socket.WithConn(ctx, conn)
}

func restoreTLSState(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if conn, ok := r.Context().Value(tlsKey{}).(*tls.Conn); ok && r.TLS == nil {
			state := conn.ConnectionState()
			r.TLS = &state
		}
		next.ServeHTTP(w, r)
	})
}

// limitStall makes the kernel close a connection whose peer accepts no data for d.
func limitStall(c *net.TCPConn, d time.Duration) {
	const userTimeout = 0x12 // TCP_USER_TIMEOUT
	if c == nil {
		return
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return // it is closed
	}
	_ = raw.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, userTimeout, int(d.Milliseconds())) // without it a stalled client only costs memory
	})
}
