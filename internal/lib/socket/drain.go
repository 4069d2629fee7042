package socket

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync"
)

// Drainer is a listener whose TLS clients can leave before its server shuts down.
//
// net/http sends a single GOAWAY and closes idle connections, which refuses the requests that are in transit. Drain first sends the advance
// GOAWAY of RFC 9113, section 6.8, or "Connection: close" with the next response of HTTP/1. The server's ConnContext must be WithConn.
type Drainer struct {
	net.Listener

	raw     net.Listener
	wanted  func(*http.Request) bool
	closing func()
	// draining is closed by Drain, dry once Accept has returned the last connection, and closed by Close.
	draining, dry, closed chan struct{}

	mu sync.Mutex
	// awaited has the connections without a request so far, and the wanted ones.
	awaited map[*drainConn]struct{}
}

// NewDrainer returns a Drainer for the listener that secure makes of raw. wanted decides by a connection's first request whether Drain
// waits for it.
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
	conn := newDrainConn(secured, d)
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
				switch {
				case !d.wanted(r):
					c.release()
				case r.ProtoMajor == 2:
					close(c.multiplexed)
				}
			})
			if r.ProtoMajor == 1 && isClosed(d.draining) {
				w.Header().Set("Connection", "close")
			}
		}
		h.ServeHTTP(w, r)
	})
}

// Dismiss asks the client of a request to use a new connection for later ones, and leaves its open requests alone. A Drainer's HTTP/2
// connection gets the advance GOAWAY. net/http turns "Connection: close" into an ordinary one.
func Dismiss(w http.ResponseWriter, r *http.Request) {
	if c, ok := r.Context().Value(connKey{}).(*drainConn); ok && isClosed(c.multiplexed) {
		c.goAway()
	} else if r.Header.Get("Upgrade") == "" {
		w.Header().Set("Connection", "close")
	}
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

// announce sends the advance GOAWAY on each awaited connection as soon as it is known to need one, and returns them all.
func (d *Drainer) announce(ctx context.Context) (all []*drainConn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for c := range d.awaited {
		all = append(all, c)
		go func() { // a blocked write returns when the server closes the connection
			select {
			case <-c.multiplexed:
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
