package gvisor

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/control/client"
	"gvisor.dev/gvisor/pkg/urpc"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// dial connects to a guest's control socket. It uses a descriptor, because the path may be too long for a socket address.
func (e *Engine) dial(id types.SandboxID) (*urpc.Client, error) {
	sock, err := unix.Open(e.socket(id), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(sock) }() // only a path
	return client.ConnectTo("/proc/self/fd/" + strconv.Itoa(sock))
}

// call makes a control call without an argument to the guest's sentry.
func (e *Engine) call(ctx context.Context, g *guest, method string, result any) error {
	return e.callWith(ctx, g, method, nil, result)
}

// callWith makes a control call to the guest's sentry. If ctx is done first, the sentry still completes the call.
func (e *Engine) callWith(ctx context.Context, g *guest, method string, arg, result any) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	defer e.cgroups.Prioritize(g.id, engine.GuestRunning)()
	conn, err := e.dial(g.id)
	if err != nil {
		return fmt.Errorf("%w: connect to the sentry: %w", errdefs.ErrUnavailable, err)
	}
	defer func() { _ = conn.Close() }() // no data is pending
	stop := context.AfterFunc(ctx, func() { _ = conn.Socket.Shutdown() })
	defer stop()
	err = conn.Call(method, arg, result)
	if ctx.Err() != nil && err != nil {
		return fmt.Errorf("%w: %s: %w", errdefs.ErrUnavailable, method, ctx.Err())
	}
	if remote, ok := errors.AsType[urpc.RemoteError](err); ok {
		return fmt.Errorf("%w: %s: %s", errdefs.ErrUnavailable, method, sentryproto.OneLine([]byte(remote.Message)))
	}
	if err != nil {
		return fmt.Errorf("%w: %s: %w", errdefs.ErrUnavailable, method, err)
	}
	return nil
}

// call makes a control call to the new sentry. Unlike Engine.call, it returns the sentry's error unchanged.
func (s *startOp) call(method string, arg any) error {
	conn, err := s.e.dial(s.spec.ID)
	if err != nil {
		return fmt.Errorf("connect to the sentry: %w", err)
	}
	defer func() { _ = conn.Close() }() // no data is pending
	return conn.Call(method, arg, nil)
}
