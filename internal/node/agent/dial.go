package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// trackedConn is a connection that is closed when its sandbox stops.
type trackedConn interface {
	// abort closes the connection immediately and discards unsent data.
	abort()
	// unseen reports whether the connection bypasses the proxies, so that no server knows of it.
	unseen() bool
}

// Conn is a TCP connection into a sandbox. It behaves like a *net.TCPConn, except for Write and Close.
type Conn struct {
	*net.TCPConn
	in    *instance
	cpu   engine.CPUScheduler
	local bool
}

// Write sends data to the sandbox, which gets a turn on a contended node to read it.
func (c *Conn) Write(p []byte) (int, error) {
	c.cpu.Requested(c.in.id)
	return c.TCPConn.Write(p)
}

// NetConn returns the underlying connection, for callers that need a *net.TCPConn to splice.
func (c *Conn) NetConn() net.Conn { return c.TCPConn }

// Close closes the connection.
func (c *Conn) Close() error {
	c.in.untrack(c)
	return c.TCPConn.Close()
}

func (c *Conn) unseen() bool { return c.local }

func (c *Conn) abort() {
	_ = c.SetLinger(0) // on failure, unsent data is only buffered for longer
	_ = c.TCPConn.Close()
}

// otherConn is a tracked connection that is not a *net.TCPConn.
type otherConn struct {
	net.Conn
	in    *instance
	local bool
}

// Close closes the connection.
func (c *otherConn) Close() error {
	c.in.untrack(c)
	return c.Conn.Close()
}

func (c *otherConn) abort() { _ = c.Conn.Close() }

func (c *otherConn) unseen() bool { return c.local }

// DialGuest connects to a port of a running sandbox, even if the server there listens only on loopback. The connection is aborted when the
// sandbox stops.
//
// It returns ErrNotFound, with the reason, if the sandbox is not on this node or has stopped. It returns ErrConflict if the sandbox is
// paused, pausing, resuming or migrating, and with ErrSaving while a save stops it. If the dial fails, it returns ErrUnavailable, which wraps
// the dialer's error (such as ECONNREFUSED).
func (a *Agent) DialGuest(ctx context.Context, id types.SandboxID, port uint16) (net.Conn, error) {
	return a.guests.dialGuest(ctx, id, port, false)
}

// DialLocal is DialGuest for local clients. No proxy reports their traffic to a server, so the node reports the sandbox as active itself.
func (a *Agent) DialLocal(ctx context.Context, id types.SandboxID, port uint16) (net.Conn, error) {
	return a.guests.dialGuest(ctx, id, port, true)
}

func (gs *guests) dialGuest(ctx context.Context, id types.SandboxID, port uint16, local bool) (net.Conn, error) {
	in, ok := gs.get(id)
	if !ok {
		return nil, errdefs.NotFoundf("sandbox %.80q is not on node %s", string(id), gs.node)
	}
	addr, err := in.dialable()
	if err != nil {
		return nil, err
	}
	c, err := gs.awaitPort(ctx, in, netip.AddrPortFrom(addr, port).String(), port)
	if err != nil {
		if _, gone := in.dialable(); gone != nil {
			return nil, gone
		}
		if errors.Is(err, errdefs.ErrSaving) {
			return nil, err
		}
		return nil, fmt.Errorf("dial port %d of sandbox %s: %w: %w", port, id, errdefs.ErrUnavailable, err)
	}
	return in.track(c, local, gs.cpu)
}

// dialable returns the sandbox's address, or why it does not accept connections.
func (in *instance) dialable() (netip.Addr, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.rec.Network.GuestAddr, in.dialError()
}

// dialError returns why the sandbox does not accept connections, or nil if it does.
//
// Preconditions: in.mu is held.
func (in *instance) dialError() error {
	switch r := &in.rec; {
	case r.State == types.StateCreating:
		return errdefs.NotFoundf("sandbox %s is not running yet", in.id)
	case r.State == types.StatePausing, r.State == types.StatePaused, r.State == types.StateResuming, r.State == types.StateMigrating:
		return in.stateError(r)
	case in.operation == opDrain && r.State == types.StateRunning:
		return errdefs.Conflictf("sandbox %s is about to move to another node: try again in a moment", in.id)
	case in.exit != nil && !r.State.Ended():
		return errdefs.NotFoundf("sandbox %s has stopped: %s", in.id, exitReason(in.exit, r.Resources))
	case r.Frozen() && !in.closed:
		return errdefs.Unavailablef("sandbox %s is %s", in.id, r.Reason)
	case r.State != types.StateRunning || in.closed:
		return errdefs.NotFoundf("sandbox %s is %s: %s", in.id, r.State, stopReason(r))
	}
	return nil
}

// stopReason returns why a sandbox has stopped or is stopping.
func stopReason(r *journal.Record) string {
	switch {
	case r.Reason != "":
		return r.Reason
	case r.Ending.Reason != "":
		return r.Ending.Reason
	}
	return "it is being stopped"
}

// track registers a connection to be closed when the sandbox stops.
func (in *instance) track(c net.Conn, local bool, cpu engine.CPUScheduler) (net.Conn, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if err := in.dialError(); err != nil {
		_ = c.Close() // never used
		return nil, err
	}
	if in.conns == nil {
		in.conns = map[trackedConn]struct{}{}
	}
	in.usedAt, in.meter.untouched = now(), false
	if tcp, ok := c.(*net.TCPConn); ok {
		t := &Conn{TCPConn: tcp, in: in, cpu: cpu, local: local}
		in.conns[t] = struct{}{}
		return t, nil
	}
	t := &otherConn{Conn: c, in: in, local: local}
	in.conns[t] = struct{}{}
	return t, nil
}

func (in *instance) untrack(t trackedConn) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.conns, t)
	in.usedAt = now()
	if in.operation == opDrain {
		signal(in.connClosed)
	}
}

// closeConns closes every connection into the sandbox and rejects new ones.
func (in *instance) closeConns() {
	in.mu.Lock()
	conns := in.conns
	in.conns, in.closed, in.everClosed = nil, true, true
	in.mu.Unlock()
	for t := range conns {
		t.abort()
	}
}

// Connected returns the sandboxes that have connections. Those outlast Run.
func (a *Agent) Connected() (ids []types.SandboxID) {
	for _, in := range a.instances() {
		in.mu.Lock()
		if len(in.conns) > 0 {
			ids = append(ids, in.id)
		}
		in.mu.Unlock()
	}
	return ids
}

// Disconnect closes the connections into a sandbox, after Run has returned.
func (a *Agent) Disconnect(id types.SandboxID) {
	if in, ok := a.get(id); ok {
		in.closeConns()
	}
}

// HasDisconnected reports whether a sandbox has paused, stopped or left since this agent started. The connections of earlier agents must
// then close too.
func (a *Agent) HasDisconnected(id types.SandboxID) bool {
	in, ok := a.get(id)
	if !ok {
		return true
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.everClosed
}
