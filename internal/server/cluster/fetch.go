package cluster

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// Fetch makes a node fetch an image or checkpoint from its peers, unless it already has it.
func (c *Cluster) Fetch(ctx context.Context, node types.NodeID, req *agentv1.FetchRequest) error {
	what := req.GetImageDigest() + req.GetCheckpointId()
	if what == "" || req.GetWarm() == nil && !c.Images.Lacks(node, what) {
		return nil
	}
	if req.Peers == nil {
		req.Peers = c.Images.Peers(node, what)
	}
	req.Bucket, req.Sealed, req.Keys = c.Limits.Bucket, true, c.CopyKeys(req.GetImageDigest())
	if req.GetReplica() { // the bucket has no other genuine checkpoints
		req.Keys = c.CopyKeys(what)
	}
	if _, err := Send(ctx, c, node, AgentClient.Fetch, req); err != nil {
		return fmt.Errorf("node %s: fetch %s: %w", node, what, err)
	}
	if !req.GetReplica() {
		c.Images.Set(node, what, true)
	}
	return nil
}
