package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// SetMetadata replaces a running sandbox's metadata.
func (a *Agent) SetMetadata(ctx context.Context, req *agentv1.SetMetadataRequest) (*agentv1.SetMetadataResponse, error) {
	in, err := a.visible(req.GetId())
	if err == nil {
		err = in.lock(ctx, opUpdate)
	}
	if err != nil {
		return nil, err
	}
	defer a.release(in)
	r := in.record()
	if r.State != types.StateRunning || !in.alive() {
		return nil, in.stateError(&r)
	}
	r.Metadata = req.GetMetadata()
	if err := a.apply(context.WithoutCancel(ctx), in, r, transition{event: "metadata_set"}); err != nil {
		return nil, err
	}
	r = in.record()
	return &agentv1.SetMetadataResponse{Sandbox: wire.SandboxToWire(&r.Sandbox)}, nil
}
