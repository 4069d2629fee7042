package servertest

import (
	"context"
	"net/netip"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// SetNetworks implements agent.v1.
func (n *Node) SetNetworks(_ context.Context, req *agentv1.SetNetworksRequest) (*agentv1.SetNetworksResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return nil, n.err
	}
	n.told = req
	return &agentv1.SetNetworksResponse{PublicKey: []byte("key of " + n.ID), Endpoint: string(n.ID) + ":3006"}, nil
}

// ListConnections implements agent.v1. Every node is reachable.
func (n *Node) ListConnections(context.Context, *agentv1.ListConnectionsRequest) (*agentv1.ListConnectionsResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err != nil {
		return nil, n.err
	}
	out := &agentv1.ListConnectionsResponse{Mtu: 1420}
	for _, p := range n.told.GetPeers() {
		out.Connections = append(out.Connections, &agentv1.NodeConnection{NodeId: p.GetNodeId(), Endpoint: p.GetEndpoint(), LastHandshake: timestamppb.Now()})
	}
	return out, nil
}

// NetworkConfig returns the last network configuration that the node received, or nil.
func (n *Node) NetworkConfig() *agentv1.SetNetworksRequest {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.told
}

// addressFor gives a sandbox its address in a network. It needs mu.
func (n *Node) addressFor(metadata map[string]string) string {
	if metadata[types.KeyNetwork] == "" || len(n.told.GetPrefixes()) == 0 {
		return ""
	}
	a := netip.MustParsePrefix(n.told.GetPrefixes()[0]).Addr().Next()
	for range len(n.created) {
		a = a.Next()
	}
	return a.String()
}
