// Package socket provides listener and connection helpers: merging listeners, limiting connections, and serving TLS and plain HTTP on one
// port.
//
// Its listeners are safe for concurrent use. They own their accept goroutines, from the first Accept until Close returns, and the
// connections that Accept has not returned yet. mergedListener.mu and Drainer.mu are leaf locks.
package socket

import (
	"errors"
	"net"
	"sync"
)

// Join merges listeners into one, which closes them all when it is closed. Its address is that of the first.
func Join(first net.Listener, more ...net.Listener) net.Listener {
	if len(more) == 0 {
		return first
	}
	return merge(nil, append([]net.Listener{first}, more...)...)
}

// mergedListener accepts connections from several listeners.
type mergedListener struct {
	from []net.Listener
	// prepare, if set, converts a connection into the one that Accept returns, or returns nil to drop it. It may block on the client, and
	// must return when the connection is closed.
	prepare func(net.Conn) net.Conn

	accepted chan net.Conn
	failed   chan error
	done     chan struct{}
	begin    sync.Once
	work     sync.WaitGroup

	mu        sync.Mutex
	closed    bool
	preparing map[net.Conn]struct{}
}

func merge(meet func(net.Conn) net.Conn, from ...net.Listener) *mergedListener {
	return &mergedListener{
		from: from, prepare: meet, accepted: make(chan net.Conn), failed: make(chan error), done: make(chan struct{}), preparing: make(map[net.Conn]struct{}),
	}
}

// Accept returns the next connection or error from any of the listeners.
func (g *mergedListener) Accept() (net.Conn, error) {
	g.begin.Do(g.start)
	select {
	case c := <-g.accepted:
		return c, nil
	case err := <-g.failed:
		return nil, err
	case <-g.done:
		return nil, net.ErrClosed
	}
}

func (g *mergedListener) start() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return
	}
	for _, l := range g.from {
		g.work.Go(func() { g.accept(l) })
	}
}

// accept forwards the connections and errors of one listener until it is closed. It reports that after the last connection.
func (g *mergedListener) accept(l net.Listener) {
	var introductions sync.WaitGroup
	for {
		conn, err := l.Accept()
		switch {
		case err != nil:
			if errors.Is(err, net.ErrClosed) {
				introductions.Wait()
			}
			select {
			case g.failed <- err:
			case <-g.done:
			}
			if errors.Is(err, net.ErrClosed) {
				return
			}
		case g.prepare == nil:
			g.pass(conn, conn)
		default:
			introductions.Go(func() { g.introduce(conn) })
		}
	}
}

// introduce runs prepare on a connection. Close may close the connection concurrently.
func (g *mergedListener) introduce(conn net.Conn) {
	g.mu.Lock()
	closed := g.closed
	if !closed {
		g.preparing[conn] = struct{}{}
	}
	g.mu.Unlock()
	var met net.Conn
	if !closed {
		met = g.prepare(conn)
	}
	g.mu.Lock()
	delete(g.preparing, conn)
	g.mu.Unlock()
	g.pass(conn, met)
}

// pass delivers the prepared connection to Accept, or closes conn if it was dropped.
func (g *mergedListener) pass(conn, met net.Conn) {
	if met != nil {
		select {
		case g.accepted <- met:
			return
		case <-g.done:
		}
	}
	_ = conn.Close() // it was never delivered
}

// Close unblocks Accept and closes the listeners and all undelivered connections.
func (g *mergedListener) Close() error {
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return net.ErrClosed
	}
	g.closed = true
	for c := range g.preparing {
		_ = c.Close() // unblocks its goroutine
	}
	g.mu.Unlock()
	close(g.done)
	var errs []error
	for _, l := range g.from {
		errs = append(errs, l.Close())
	}
	g.work.Wait()
	return errors.Join(errs...)
}

// Addr returns the address of the first listener.
func (g *mergedListener) Addr() net.Addr { return g.from[0].Addr() }
