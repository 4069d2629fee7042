package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// SetMetadata replaces a running sandbox's metadata.
func (a *Agent) SetMetadata(ctx context.Context, req *agentv1.SetMetadataRequest) (*agentv1.SetMetadataResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx)
	}
	if err != nil {
		return nil, wire.ToConnectError(err)
	}
	defer a.release(in)
	r := in.record()
	if r.State != types.StateRunning || !in.alive() {
		return nil, wire.ToConnectError(in.stateError(&r))
	}
	r.Metadata = req.GetMetadata()
	r.Generation++
	if err := a.put(context.WithoutCancel(ctx), in, r, journal.Change{Type: "metadata_set", Time: now(), Sandbox: r.Sandbox}); err != nil {
		return nil, wire.ToConnectError(err)
	}
	return &agentv1.SetMetadataResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}
