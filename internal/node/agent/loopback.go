package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/loopback"
)

// dialAttempts and dialBackoff give a server one second to open its port, as E2B's proxy does. The delay grows with each attempt.
const (
	dialAttempts = 5
	dialBackoff  = 100 * time.Millisecond
)

// awaitPort is dialPort with retries while the port is closed.
func (gs *guests) awaitPort(ctx context.Context, in *instance, addr string, port uint16) (net.Conn, error) {
	for attempt := 1; ; attempt++ {
		c, err := gs.dialPort(ctx, in, addr, port)
		closed := errors.Is(err, syscall.ECONNREFUSED) && port != gs.cfg.GuestPort
		if !closed || attempt == dialAttempts || !retry.Wait(ctx, time.Duration(attempt)*dialBackoff) {
			return c, err
		}
		if _, gone := in.dialable(); gone != nil {
			return nil, err
		}
	}
}

// dialPort connects to a port in the sandbox. Many development servers listen only on loopback, so if the connection is refused, dialPort
// tries again through the guest agent.
func (gs *guests) dialPort(ctx context.Context, in *instance, addr string, port uint16) (net.Conn, error) {
	c, err := gs.dialUnlessSaving(ctx, in, addr)
	if err == nil || port == gs.cfg.GuestPort || !errors.Is(err, syscall.ECONNREFUSED) {
		return c, err
	}
	c, failed := gs.dialLoopback(ctx, in, port)
	if failed != nil {
		return nil, err // the agent's error adds nothing: the port is closed
	}
	return c, nil
}

// savingDialTimeout is how long a sandbox that is being saved has to accept a connection.
const savingDialTimeout = 500 * time.Millisecond

// dialUnlessSaving connects to a sandbox. Its network stack does not respond during a part of a save, which can outlast any dial timeout.
// The error is then ErrConflict with ErrSaving.
func (gs *guests) dialUnlessSaving(ctx context.Context, in *instance, addr string) (net.Conn, error) {
	gs.cpu.Requested(in.id)
	if !in.saving() {
		return gs.dial(ctx, "tcp", addr)
	}
	attempt, cancel := context.WithTimeout(ctx, savingDialTimeout)
	defer cancel()
	c, err := gs.dial(attempt, "tcp", addr)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, fmt.Errorf("%w: %w", errdefs.Conflictf("sandbox %s cannot accept a connection now", in.id), errdefs.ErrSaving)
	}
	return c, err
}

// dialLoopback connects to a port on the sandbox's loopback through the guest agent.
func (gs *guests) dialLoopback(ctx context.Context, in *instance, port uint16) (net.Conn, error) {
	r := in.record()
	token, err := gs.token(&r)
	if err != nil {
		return nil, err
	}
	c, err := gs.dialAgent(ctx, in)
	if err != nil {
		return nil, err
	}
	return c, loopback.Upgrade(ctx, c, token, port)
}
