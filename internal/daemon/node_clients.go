package daemon

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

// nodeClients provides clients for nodes: direct calls for the node in this process, and links for the others.
type nodeClients struct {
	// local is set once, before the first request. It is nil if this process has no node.
	local *nodeRole
	// links is set by buildHub.
	links atomic.Pointer[links]
}

// Agent returns a node's agent client, or false if the node is not connected.
func (f *nodeClients) Agent(id types.NodeID) (agentv1connect.AgentServiceClient, bool) {
	if f.local != nil && id == f.local.agent.NodeID() {
		return f.local.Agent(id)
	}
	if l := f.links.Load(); l != nil {
		return l.Agent(id)
	}
	return nil, false
}

// files returns an HTTP client for a node's artifact server.
func (f *nodeClients) files(node types.NodeID) (*http.Client, error) {
	if f.local != nil && node == f.local.agent.NodeID() {
		return &http.Client{Transport: directTransport{handler: f.local.artifacts, self: types.Member{Role: types.RoleServer}}}, nil
	}
	l := f.links.Load()
	if l == nil {
		return nil, errdefs.Unavailablef("node %s is not connected", node)
	}
	at, _ := l.route(node) // an unknown node has no link either, so the request fails
	return l.reach.ArtifactClient(link.Endpoint{Node: node, Address: at.Address}), nil
}

// DialGuest connects to a port of a sandbox on a node.
func (f *nodeClients) DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	if f.local != nil && node == f.local.agent.NodeID() {
		return f.local.dialFor(ctx, types.Member{}, id, port)
	}
	if l := f.links.Load(); l != nil {
		return l.DialGuest(ctx, node, id, port)
	}
	return nil, errdefs.Unavailablef("node %s is not connected", node)
}
