package guestio

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// savingRetry is the delay between attempts to connect to a sandbox that is being saved.
const savingRetry = 100 * time.Millisecond

// Conn is a TCP connection into a sandbox, which counts as active until Close.
type Conn struct {
	net.Conn

	release func()
}

// CloseWrite half-closes the connection.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Close may be called more than once.
func (c *Conn) Close() error {
	c.release()
	return c.Conn.Close()
}

// DialPort connects to a port of a sandbox. It resumes a paused sandbox that has auto-resume enabled. Errors: ErrInvalid for a privileged
// port, ErrNotFound, ErrConflict if the sandbox is not running or the port is closed, ErrUnavailable.
func (d *Connector) DialPort(ctx context.Context, id types.SandboxID, port uint16) (*Conn, error) {
	if types.IsPrivilegedPort(port) {
		return nil, errdefs.Invalidf("port %d accepts the sandbox's access token, so it is reachable only through the proxy", port)
	}
	g, err := d.Open(ctx, id, "")
	if err != nil {
		return nil, err
	}
	c, err := d.dialAfterSave(ctx, g.node, id, port)
	if errors.Is(err, syscall.ECONNREFUSED) {
		err = errdefs.Conflictf("nothing listens on port %d of sandbox %s", port, id)
	}
	if err != nil {
		g.Close()
		return nil, err
	}
	return &Conn{c, sync.OnceFunc(g.Close)}, nil
}

// dialAfterSave connects to a port. It waits while a fork, a snapshot or a recovery point stops the sandbox.
func (d *Connector) dialAfterSave(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	for {
		c, err := d.dial(ctx, node, id, port)
		if !errors.Is(err, errdefs.ErrSaving) || !retry.Wait(ctx, savingRetry) {
			return c, err
		}
	}
}
