package servertest

import (
	"context"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// SetMetadata implements agent.v1.
func (n *Node) SetMetadata(_ context.Context, req *agentv1.SetMetadataRequest) (*agentv1.SetMetadataResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	b.Metadata = req.GetMetadata()
	b.Generation++
	n.note(b, "metadata_set")
	return &agentv1.SetMetadataResponse{Sandbox: copyOf(b)}, nil
}
