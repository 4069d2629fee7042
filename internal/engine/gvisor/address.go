package gvisor

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/compat"
)

// SetAddress implements engine.Addresser.
func (e *Engine) SetAddress(ctx context.Context, id types.SandboxID, address netip.Addr) error {
	g, err := e.guests.Find(id)
	if err != nil {
		return err
	}
	if err := e.callWith(ctx, g, compat.CallSetAddress, &address, nil); err != nil { // sentries of earlier releases lack the call
		return fmt.Errorf("set the address of %s: %w: %w", id, errdefs.ErrUnsupported, err)
	}
	return nil
}
