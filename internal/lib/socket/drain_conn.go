package socket

import (
	"crypto/tls"
	"sync"
)

// drainConn is a TLS connection that can insert a GOAWAY between its server's frames.
type drainConn struct {
	*tls.Conn

	owner *Drainer
	first sync.Once
	// multiplexed is closed once the connection is wanted and uses HTTP/2, and released once Drain no longer waits for it.
	multiplexed, released chan struct{}

	// received belongs to Read, which closes acked when the client has answered a PING. Both scanners are meaningful only for HTTP/2.
	received frameScanner
	acked    chan struct{}

	writing sync.Mutex
	sent    frameScanner
	// due means that the advance GOAWAY is to be sent.
	due bool
}

func newDrainConn(c *tls.Conn, owner *Drainer) *drainConn {
	return &drainConn{
		Conn: c, owner: owner, received: frameScanner{left: clientPrefaceBytes},
		multiplexed: make(chan struct{}), released: make(chan struct{}), acked: make(chan struct{}),
	}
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

// Read reads the client's data.
func (c *drainConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.received.sawPingAck && !isClosed(c.released) {
		if c.received.scan(p[:n]); c.received.sawPingAck {
			close(c.acked)
		}
	}
	return n, err
}

// Write writes the server's data, and then the advance GOAWAY if that had to wait for the end of a frame.
func (c *drainConn) Write(p []byte) (int, error) {
	if isClosed(c.released) {
		return c.Conn.Write(p)
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	n, err := c.Conn.Write(p)
	c.sent.scan(p[:n])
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
//
// Node.js fails the requests that it has queued but not written when it reads a GOAWAY. It writes them after each TLS record, unless a write
// is in progress. So the GOAWAY arrives right behind a record with a PING, and only after the client has read all earlier frames.
func (c *drainConn) sendIfDue() {
	if !c.due || !c.sent.between() || c.sent.sawGoAway {
		return
	}
	c.sent.sawGoAway = true
	if _, err := c.Conn.Write([]byte(ping)); err != nil {
		return // the server's next read or write fails too
	}
	select {
	case <-c.acked:
	case <-c.released:
		return
	}
	defer cork(c.Conn)()
	_, _ = c.Conn.Write([]byte(ping))
	_, _ = c.Conn.Write([]byte(advanceGoAway))
}
