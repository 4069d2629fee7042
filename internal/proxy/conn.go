package proxy

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// The buffer sizes for copying bodies. Larger buffers do not increase the throughput on loopback.
const (
	bufferSize       = 64 << 10
	streamBufferSize = 16 << 10
)

//nolint:gochecknoglobals // buffer pools
var (
	buffers       largeBuffers
	streamBuffers smallBuffers
)

// largeBuffers pools buffers of bufferSize. It stores array pointers, because storing a slice would allocate.
type largeBuffers struct{ pool sync.Pool }

// Get returns a buffer.
func (p *largeBuffers) Get() []byte {
	if b, ok := p.pool.Get().(*[bufferSize]byte); ok {
		return b[:]
	}
	return make([]byte, bufferSize)
}

// Put returns a buffer from Get to the pool.
func (p *largeBuffers) Put(b []byte) { p.pool.Put((*[bufferSize]byte)(b)) }

// smallBuffers is like largeBuffers, for streamBufferSize.
type smallBuffers struct{ pool sync.Pool }

// Get returns a buffer.
func (p *smallBuffers) Get() []byte {
	if b, ok := p.pool.Get().(*[streamBufferSize]byte); ok {
		return b[:]
	}
	return make([]byte, streamBufferSize)
}

// Put returns a buffer from Get to the pool.
func (p *smallBuffers) Put(b []byte) { p.pool.Put((*[streamBufferSize]byte)(b)) }

// errSandboxEnded means that a sandbox stopped while a request to it was in flight.
var errSandboxEnded = errors.New("the sandbox ended")

// errNodeDown is errSandboxEnded for a node that is down. The server reports that before it marks the node's sandboxes as lost.
var errNodeDown = fmt.Errorf("%w with its node", errSandboxEnded)

// nodeDownReason explains errNodeDown until the sandbox's route does.
const nodeDownReason = "its node is not responding"

// guestConn is a connection to a guest. If it breaks, it notifies the request that is using it. The error also shows whether the node
// closed the connection, which means that the sandbox has stopped.
type guestConn struct {
	net.Conn
	activity *activityClock
	closed   atomic.Bool // by the proxy
	wrote    atomic.Bool // some of the current request has been written
	user     atomic.Pointer[exchange]
}

func (c *guestConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.activity.touch()
	}
	if err != nil {
		err = c.broke(err)
	}
	return n, err
}

func (c *guestConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if n > 0 {
		c.wrote.Store(true)
		c.activity.touch()
	}
	if err != nil {
		err = c.broke(err)
	}
	return n, err
}

// ReadFrom copies an upload with a larger buffer than io.Copy's.
func (c *guestConn) ReadFrom(r io.Reader) (int64, error) {
	buf := buffers.Get()
	defer buffers.Put(buf)
	return io.CopyBuffer(onlyWriter{c}, r, buf)
}

// Close is called only by the proxy, never by the node.
func (c *guestConn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}

// CloseWrite half-closes the connection, or closes it if that is not supported.
func (c *guestConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}

func (c *guestConn) broke(err error) error {
	if c.closed.Load() {
		return err
	}
	if errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) || errors.Is(err, errdefs.ErrNotFound) {
		err = errors.Join(errSandboxEnded, err)
	}
	if ex := c.user.Load(); ex != nil {
		ex.guestBroke(err)
	}
	return err
}

// onlyWriter hides every method but Write.
type onlyWriter struct{ io.Writer }
