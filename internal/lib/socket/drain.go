package socket

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync"
)

// Drainer is a listener whose HTTP/2 clients can leave before its server shuts down.
//
// net/http sends a single GOAWAY, which refuses the requests that are in transit. Drain first sends the advance GOAWAY of RFC 9113, section
// 6.8, which refuses none. The server's ConnContext must be WithConn.
type Drainer struct {
	net.Listener

	raw     net.Listener
	wanted  func(*http.Request) bool
	closing func()
	// draining is closed by Drain, dry once Accept has returned the last connection, and closed by Close.
	draining, dry, closed chan struct{}

	mu sync.Mutex
	// awaited has the connections without a request so far, and those that get the advance GOAWAY.
	awaited map[*drainConn]struct{}
}

// NewDrainer returns a Drainer for the listener that secure makes of raw. wanted decides by a connection's first request whether it gets
// the advance GOAWAY.
func NewDrainer(raw net.Listener, secure func(net.Listener) net.Listener, wanted func(*http.Request) bool) *Drainer {
	d := &Drainer{
		Listener: secure(raw), raw: raw, wanted: wanted, awaited: map[*drainConn]struct{}{},
		draining: make(chan struct{}), dry: make(chan struct{}), closed: make(chan struct{}),
	}
	d.closing = sync.OnceFunc(func() { close(d.closed) })
	return d
}

// Accept returns the next connection. After Drain, it blocks until Close.
func (d *Drainer) Accept() (net.Conn, error) {
	c, err := d.Listener.Accept()
	if errors.Is(err, net.ErrClosed) && isClosed(d.draining) {
		if !isClosed(d.dry) {
			close(d.dry)
		}
		<-d.closed
	}
	secured, ok := c.(*tls.Conn)
	if !ok {
		return c, err
	}
	conn := &drainConn{Conn: secured, owner: d, classified: make(chan struct{}), released: make(chan struct{})}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.awaited[conn] = struct{}{}
	return conn, nil
}

// Close closes the listener, and leaves its connections open.
func (d *Drainer) Close() error {
	d.closing()
	if err := d.Listener.Close(); !errors.Is(err, net.ErrClosed) { // Drain has closed it
		return err
	}
	return nil
}

// Handler returns the handler that the listener's server must use in place of h.
func (d *Drainer) Handler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*drainConn); ok {
			c.first.Do(func() {
				if r.ProtoMajor == 2 && d.wanted(r) {
					close(c.classified)
				} else {
					c.release()
				}
			})
		}
		h.ServeHTTP(w, r)
	})
}

// Drain refuses new connections, and waits until the wanted clients have closed theirs. It can be called once.
func (d *Drainer) Drain(ctx context.Context) {
	close(d.draining)
	_ = d.raw.Close() // Close may have been first
	d.announce(ctx)
	select {
	case <-d.dry:
	case <-d.closed:
	case <-ctx.Done():
	}
	for _, c := range d.announce(ctx) {
		select {
		case <-c.released:
		case <-ctx.Done():
		}
	}
}

// announce sends the advance GOAWAY on each awaited connection as soon as it is wanted, and returns these connections.
func (d *Drainer) announce(ctx context.Context) (all []*drainConn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for c := range d.awaited {
		all = append(all, c)
		go func() { // a blocked write returns when the server closes the connection
			select {
			case <-c.classified:
				c.goAway()
			case <-c.released:
			case <-ctx.Done():
			}
		}()
	}
	return all
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// drainConn is a TLS connection that can insert a GOAWAY between its server's frames.
type drainConn struct {
	*tls.Conn

	owner *Drainer
	first sync.Once
	// classified is closed once the connection is wanted, and released once Drain no longer waits for it.
	classified, released chan struct{}

	writing sync.Mutex
	// frames is meaningful only for HTTP/2. due means that the advance GOAWAY is to be sent.
	frames frameScanner
	due    bool
}

func (c *drainConn) release() {
	c.owner.mu.Lock()
	defer c.owner.mu.Unlock()
	if _, ok := c.owner.awaited[c]; ok {
		delete(c.owner.awaited, c)
		close(c.released)
	}
}

// Close closes the connection.
func (c *drainConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// Write writes the server's data, and then the advance GOAWAY if that had to wait for the end of a frame.
func (c *drainConn) Write(p []byte) (int, error) {
	if isClosed(c.released) {
		return c.Conn.Write(p)
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	n, err := c.Conn.Write(p)
	c.frames.scan(p[:n])
	c.sendIfDue()
	return n, err
}

func (c *drainConn) goAway() {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.due = true
	c.sendIfDue()
}

// sendIfDue requires writing. It sends nothing after another GOAWAY, because the last stream ID must not increase.
func (c *drainConn) sendIfDue() {
	if c.due && c.frames.between() && !c.frames.sawGoAway {
		_, _ = c.Conn.Write([]byte(advanceGoAway)) // the server's next read or write fails too
		c.frames.sawGoAway = true
	}
}
