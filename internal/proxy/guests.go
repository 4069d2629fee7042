package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Limits of the connection pools for guests.
const (
	maxIdlePerPort       = 64
	maxIdlePerSandbox    = 128
	idleConnTimeout      = 75 * time.Second
	guestTTL             = 2 * time.Minute
	sweepInterval        = time.Minute
	expectTimeout        = time.Second
	maxGuestHeaderBytes  = 1 << 20
	guestConnReadBuffer  = 8 << 10
	guestConnWriteBuffer = 8 << 10
)

// guests tracks the connection pools and the open requests of each sandbox.
type guests struct {
	dialer      dialer
	dialTimeout time.Duration
	maxRequests int
	metrics     *metrics

	mu        sync.Mutex
	byID      map[types.SandboxID]*guest
	lastSweep time.Time
	// wanted is set once Activities has been called. Activity up to acknowledged has been reported.
	wanted       bool
	acknowledged time.Time
	closed       bool
	joined       sync.WaitGroup // grows only under mu and while not closed
}

// conns are the connection pools for one generation of a sandbox: one for the net/http path and one for the fast path.
type conns struct {
	transport *http.Transport
	pool      *pool
	activity  *activityClock
}

// activityClock records when a byte was last sent to or received from a sandbox.
type activityClock struct{ last atomic.Int64 } // in nanoseconds of Unix time

func (p *activityClock) touch() { p.last.Store(time.Now().UnixNano()) }

// closeIdle closes the idle connections, and the others as they become idle.
func (c conns) closeIdle() {
	c.transport.CloseIdleConnections()
	c.pool.close()
}

// openRequest is a request in flight on either data path.
type openRequest interface {
	// cut aborts the request. It may be called after the request has finished.
	cut(why error)
}

// guest is one sandbox. Its fields are guarded by guests.mu.
type guest struct {
	route types.Route // the newest route that a request has used, or that of a move since then
	// interrupted means that maintenance has saved the sandbox, so that its requests outlast its node.
	interrupted bool
	conns
	open map[openRequest]tokenHolders
	// joined is when a request last started or finished.
	joined time.Time
}

// lastUsed returns when a request last started or finished, or a byte was transferred.
func (gu *guest) lastUsed() time.Time {
	if beat := time.Unix(0, gu.activity.last.Load()); beat.After(gu.joined) {
		return beat
	}
	return gu.joined
}

// join registers a request and returns its sandbox's pools. Call leave after every successful join.
func (g *guests) join(dest destination, r openRequest) (conns, *failure) {
	c, stale, fail := g.enter(dest, r, time.Now())
	for _, old := range stale {
		old.closeIdle()
	}
	return c, fail
}

// enter is the locked part of join. The caller closes the stale pools that it returns.
func (g *guests) enter(dest destination, r openRequest, now time.Time) (conns, []conns, *failure) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return conns{}, nil, shuttingDown(dest.target, errShutdown)
	}
	stale := g.sweepLocked(now)
	if gu := g.byID[dest.id]; gu != nil && len(gu.open) >= g.maxRequests {
		return conns{}, stale, tooMany(dest.target)
	}
	g.joined.Add(1)
	c, old := g.putLocked(dest, r, now)
	return c, append(stale, old...), nil
}

// putLocked registers a request with its sandbox. It returns the current pools and those of an earlier generation.
func (g *guests) putLocked(dest destination, r openRequest, now time.Time) (conns, []conns) {
	gu := g.byID[dest.id]
	var stale []conns
	switch {
	case gu == nil:
		gu = &guest{route: dest.route, conns: g.newConns(dest.route, &activityClock{}), open: make(map[openRequest]tokenHolders)}
		gu.interrupted = isSaved(dest.route)
		g.byID[dest.id] = gu
	case gu.route.Generation < dest.route.Generation:
		stale = append(stale, gu.conns)
		gu.route, gu.conns = dest.route, g.newConns(dest.route, gu.activity)
		gu.interrupted = isSaved(dest.route)
	}
	gu.open[r] = dest.holders
	gu.joined = now
	return gu.conns, stale
}

// move returns the pools for the new route of a registered request.
func (g *guests) move(dest destination, r openRequest) (conns, *failure) {
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return conns{}, shuttingDown(dest.target, errShutdown)
	}
	c, stale := g.putLocked(dest, r, time.Now())
	g.mu.Unlock()
	for _, old := range stale {
		old.closeIdle()
	}
	return c, nil
}

// leave unregisters a request.
func (g *guests) leave(id types.SandboxID, r openRequest) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if gu := g.byID[id]; gu != nil {
		delete(gu.open, r)
		gu.joined = time.Now()
	}
	g.joined.Done()
}

// changed handles a change of a sandbox's route.
func (g *guests) changed(r types.Route) {
	if r.State.Ended() {
		g.drop(r.ID, errSandboxEnded)
	} else {
		g.release(r)
	}
}

// release closes the idle connections of a sandbox that has moved or does not run, and the others when their requests finish. After a
// move, the loss of the old node no longer concerns its requests, which may be waiting for slow clients.
func (g *guests) release(r types.Route) {
	g.mu.Lock()
	gu := g.byID[r.ID]
	if gu != nil {
		gu.interrupted = isSaved(r)
	}
	moved := gu != nil && r.State == types.StateRunning && r.Node != gu.route.Node && r.Generation > gu.route.Generation
	if gu == nil || r.State == types.StateRunning && !moved {
		g.mu.Unlock()
		return
	}
	if moved {
		gu.route = r
	}
	old := gu.conns
	gu.conns = g.newConns(gu.route, gu.activity)
	g.mu.Unlock()
	old.closeIdle()
}

// isSaved reports whether a sandbox is paused until its maintenance is over.
func isSaved(r types.Route) bool {
	return r.State == types.StatePaused && r.Outlook() == types.OutlookInterrupted
}

// nodeDown aborts the open requests to the sandboxes of a node. Those of saved sandboxes keep waiting.
func (g *guests) nodeDown(node types.NodeID) {
	var affected []*guest
	g.mu.Lock()
	for id, gu := range g.byID {
		if gu.route.Node == node && !gu.interrupted {
			affected = append(affected, gu)
			delete(g.byID, id)
		}
	}
	g.mu.Unlock()
	for _, gu := range affected {
		gu.cut(errNodeDown)
	}
}

// activities returns the sandboxes that were used after since.
func (g *guests) activities(since time.Time) []types.Activity {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.wanted = true
	if since.After(g.acknowledged) {
		g.acknowledged = since
	}
	var out []types.Activity
	for id, gu := range g.byID {
		if last := gu.lastUsed(); last.After(since) {
			out = append(out, types.Activity{ID: id, Open: len(gu.open), Last: last})
		}
	}
	return out
}

// drop aborts a sandbox's open requests and closes its pools.
func (g *guests) drop(id types.SandboxID, why error) {
	g.mu.Lock()
	gu := g.byID[id]
	delete(g.byID, id)
	g.mu.Unlock()
	gu.cut(why)
}

// close drops every sandbox and rejects new requests. Wait on joined for the open ones to finish.
func (g *guests) close(why error) {
	g.mu.Lock()
	all := g.byID
	g.byID, g.closed = make(map[types.SandboxID]*guest), true
	g.mu.Unlock()
	for _, gu := range all {
		gu.cut(why)
	}
}

// cut aborts a guest's requests and closes its pools. The guest must already be removed from byID, so no lock is needed.
func (gu *guest) cut(why error) {
	if gu == nil {
		return
	}
	for r := range gu.open {
		r.cut(why)
	}
	gu.closeIdle()
}

// sweepLocked periodically evicts idle sandboxes whose last activity has been reported. It returns the pools that the caller must close
// after unlocking.
func (g *guests) sweepLocked(now time.Time) []conns {
	if now.Sub(g.lastSweep) < sweepInterval {
		return nil
	}
	g.lastSweep = now
	var stale []conns
	for id, gu := range g.byID {
		last := gu.lastUsed()
		if len(gu.open) == 0 && now.Sub(last) > guestTTL && (!g.wanted || !last.After(g.acknowledged)) {
			stale = append(stale, gu.conns)
			delete(g.byID, id)
		}
	}
	return stale
}

func (g *guests) newConns(r types.Route, p *activityClock) conns {
	return conns{transport: g.newTransport(r, p), pool: newPool(), activity: p}
}

// newTransport returns a connection pool for one sandbox. After CloseIdleConnections, a transport also closes connections that become idle
// later, so replacing it is enough to release them all.
func (g *guests) newTransport(r types.Route, p *activityClock) *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return g.dial(ctx, r, addr, p)
		},
		DisableCompression:     true, // pass bodies unchanged
		MaxIdleConns:           maxIdlePerSandbox,
		MaxIdleConnsPerHost:    maxIdlePerPort,
		IdleConnTimeout:        idleConnTimeout,
		ExpectContinueTimeout:  expectTimeout,
		MaxResponseHeaderBytes: maxGuestHeaderBytes,
		ReadBufferSize:         guestConnReadBuffer,
		WriteBufferSize:        guestConnWriteBuffer,
	}
}

// dialError marks an error that occurred before the connection was established.
type dialError struct{ err error }

func (e *dialError) Error() string { return e.err.Error() }
func (e *dialError) Unwrap() error { return e.err }

// dial connects to the port in addr, which comes from guestAddr.
func (g *guests) dial(ctx context.Context, r types.Route, addr string, p *activityClock) (net.Conn, error) {
	_, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, &dialError{fmt.Errorf("dial sandbox %s: %w", r.ID, err)}
	}
	port, err := parsePort(portText)
	if err != nil {
		return nil, &dialError{fmt.Errorf("dial sandbox %s: %w", r.ID, err)}
	}
	conn, err := g.connect(ctx, r, port)
	if err != nil {
		return nil, err
	}
	return &guestConn{Conn: conn, activity: p}, nil
}

// connect opens a connection to a sandbox's port on its current node. Errors are of type *dialError.
func (g *guests) connect(ctx context.Context, r types.Route, port uint16) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, g.dialTimeout)
	defer cancel()
	conn, err := g.dialer.DialGuest(ctx, r.Node, r.ID, port)
	g.metrics.dialed(err)
	if err == nil && r.Ports.HTTPS.Has(port) {
		conn, err = encrypted(ctx, conn, r.Ports.HostFor(port, "localhost"))
	}
	if err != nil {
		return nil, &dialError{fmt.Errorf("dial sandbox %s port %d: %w", r.ID, port, err)}
	}
	return conn, nil
}

// errNoTLS means that the TLS handshake with an HTTPS port failed.
var errNoTLS = errors.New("no TLS")

// encrypted starts TLS on a connection to a guest. It does not verify the certificate, because the node already provides a trusted path.
func encrypted(ctx context.Context, conn net.Conn, host string) (net.Conn, error) {
	secured := tls.Client(conn, &tls.Config{
		ServerName: hostname(host), NextProtos: []string{"http/1.1"}, MinVersion: tls.VersionTLS12,
		InsecureSkipVerify: true, //nolint:gosec // as above
	})
	if err := secured.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("%w: %w", errNoTLS, err)
	}
	return secured, nil
}

// guestAddr returns the URL authority that represents a sandbox's port. Only dial parses it.
func guestAddr(t target) string {
	return string(t.id) + ":" + strconv.Itoa(int(t.port))
}
