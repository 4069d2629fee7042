package cluster

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/grant"
)

// Each command that names peers passes through this file, which grants its node the artifacts of that command.

// GrantKey returns the key with which a node verifies the grants of its peers.
func (c *Cluster) GrantKey(source types.NodeID) grant.Key { return grant.KeyOf(c.grantSecret, source) }

// granted returns a request whose peers have grants for the artifacts.
func granted[Request interface {
	proto.Message
	GetPeers() []*agentv1.Peer
}](a gatedAgent, req Request, artifacts ...grant.Artifact) Request {
	if len(req.GetPeers()) > 0 {
		req = proto.CloneOf(req)
	}
	for _, p := range req.GetPeers() {
		p.Grant = a.cluster.GrantKey(types.NodeID(p.GetNodeId())).Sign(a.node, artifacts...)
	}
	return req
}

// toStart returns what a node needs to start from an image or a checkpoint. An empty name matches no artifact.
func toStart(digest, checkpoint string) []grant.Artifact {
	return []grant.Artifact{grant.Image(digest), grant.Checkpoint(checkpoint), grant.Sentries}
}

func (a gatedAgent) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	return a.AgentServiceClient.Create(ctx, granted(a, req, toStart(req.GetImageDigest(), req.GetCheckpointId())...))
}

func (a gatedAgent) Fetch(ctx context.Context, req *agentv1.FetchRequest) (*agentv1.FetchResponse, error) {
	return a.AgentServiceClient.Fetch(ctx, granted(a, req, toStart(req.GetImageDigest(), req.GetCheckpointId())...))
}

func (a gatedAgent) Receive(ctx context.Context, req *agentv1.ReceiveRequest) (*agentv1.ReceiveResponse, error) {
	parcel := req.GetParcel()
	needs := toStart(parcel.GetImageDigest(), cmp.Or(req.GetCheckpointId(), parcel.GetCheckpoint().GetId()))
	needs = append(needs, grant.Guest(parcel.GetSandbox().GetId(), parcel.GetSandbox().GetGeneration()))
	return a.AgentServiceClient.Receive(ctx, granted(a, req, needs...))
}
