package guestio

import (
	"context"
	"io"
	"net"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// vncPort is where the desktop SDK starts its VNC server.
const vncPort = 5900

// Screen connects to the VNC server of a running sandbox, which counts as active until the connection is closed. Canceling
// ctx disconnects it.
// Errors: ErrNotFound, ErrConflict if no server is running.
func (d *Connector) Screen(ctx context.Context, id types.SandboxID) (io.ReadWriteCloser, error) {
	if d.dial == nil {
		return nil, errNoDialer()
	}
	box, err := d.control.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	c, err := d.dial(ctx, box.NodeID, id, vncPort)
	if err != nil {
		return nil, errdefs.Conflictf("sandbox %s has no VNC server on port %d; start one with stream.start() of the desktop SDK", id, vncPort)
	}
	context.AfterFunc(ctx, func() { _ = c.Close() })
	return screen{c, sync.OnceFunc(d.routing.Usage.Use(id))}, nil
}

type screen struct {
	net.Conn
	release func()
}

func (s screen) Close() error {
	s.release()
	return s.Conn.Close()
}
