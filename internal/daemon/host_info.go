package daemon

import (
	"context"
	"net/http"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// serveHostInfo returns this host's local view of its peers and networks.
func (rs *roles) serveHostInfo(w http.ResponseWriter, r *http.Request) {
	m := client.LocalHost{
		Name: rs.cfg.NodeName, Targets: []client.LaunchTarget{}, Peers: []client.LaunchPeer{}, Connections: []client.Tunnel{}, Names: []client.DNSName{},
		Addresses: client.AddressPool{Prefixes: []string{}, Reason: "this host does not run sandboxes"},
	}
	rs.pool.Describe(&m)
	m.Finishing = rs.listeners.handover.Finishing()
	if rs.node != nil {
		m.Problems = rs.node.host.check(r.Context())
		if err := rs.node.describe(r.Context(), &m); err != nil {
			httpio.Fail(w, err)
			return
		}
	}
	if s := rs.leading.Load(); s != nil {
		m.Addresses.Filling = s.Networks.RangeWarning()
	}
	_ = httpio.JSON(w, http.StatusOK, m) // the client may have disconnected
}

// describe adds the node's overlay network state to m.
func (n *nodeRole) describe(ctx context.Context, m *client.LocalHost) error {
	in := n.network.Inspect()
	m.Addresses = client.AddressPool{Ready: in.Size > 0 && in.Refused == nil, Prefixes: []string{}, Size: in.Size, Running: in.Running}
	switch {
	case in.Refused != nil:
		m.Addresses.Reason = in.Refused.Error()
	case in.Size == 0:
		m.Addresses.Reason = "this node has no addresses yet: the server assigns them once the node is connected and a network exists (`cloister network create`)"
	}
	if in.Range.IsValid() {
		m.Addresses.Range = in.Range.String()
	}
	for _, p := range in.Prefixes {
		m.Addresses.Prefixes = append(m.Addresses.Prefixes, p.String())
	}
	own := string(n.agent.NodeID())
	m.NodeID = own
	for i := range in.Members {
		one := &in.Members[i]
		at := string(one.Node)
		if at == "" {
			at = own
		}
		m.Names = append(m.Names, client.DNSName{Host: one.Host(), Address: one.Address.String(), Network: one.Network, SandboxID: string(one.ID), NodeID: at})
	}
	resp, err := n.network.ListConnections(ctx, &agentv1.ListConnectionsRequest{})
	if err != nil {
		return wire.FromNode(types.NodeID(own), err)
	}
	for _, c := range resp.GetConnections() {
		m.Connections = append(m.Connections, client.Tunnel{
			From: own, To: c.GetNodeId(), Endpoint: c.GetEndpoint(), MTU: int(resp.GetMtu()), LastHandshake: wire.TimeFromWire(c.GetLastHandshake()),
			ReceivedBytes: c.GetReceivedBytes(), SentBytes: c.GetSentBytes(), Reason: c.GetReason(), Relayed: c.GetRelayed(), LatencyMS: wire.Milliseconds(c.GetLatency()), Plain: c.GetPlain(),
		})
	}
	return nil
}
