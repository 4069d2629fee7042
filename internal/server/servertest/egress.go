package servertest

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// SetEgress implements agent.v1.
func (n *Node) SetEgress(_ context.Context, req *agentv1.SetEgressRequest) (*agentv1.SetEgressResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	b.Egress, b.AllowInternet = req.GetEgress(), req.GetEgress() == nil
	b.Generation++
	n.note(b, "egress_set")
	return &agentv1.SetEgressResponse{Sandbox: copyOf(b)}, nil
}

// EgressLog implements agent.v1 with two entries, a nanosecond apart.
func (n *Node) EgressLog(_ context.Context, req *agentv1.EgressLogRequest) (*agentv1.EgressLogResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	b, err := n.find(req.GetId())
	if err != nil {
		return nil, err
	}
	at, resp := b.GetStartedAt().AsTime(), &agentv1.EgressLogResponse{}
	for _, e := range []*agentv1.EgressEntry{
		{Time: timestamppb.New(at), Protocol: "dns", Name: "denied.example", Verdict: "denied", Rule: "0.0.0.0/0"},
		{Time: timestamppb.New(at.Add(time.Nanosecond)), Protocol: "tls", Name: "allowed.example", Address: "203.0.113.7", Port: 443, Verdict: "allowed", Rule: "*.example"},
	} {
		if e.GetTime().AsTime().After(req.GetAfter().AsTime()) && len(resp.Entries) < int(req.GetLimit()) {
			resp.Entries = append(resp.Entries, e)
		}
	}
	return resp, nil
}

// SetEgressCredentials implements agent.v1.
func (n *Node) SetEgressCredentials(_ context.Context, req *agentv1.SetEgressCredentialsRequest) (*agentv1.SetEgressCredentialsResponse, error) {
	var c types.EgressCredentials
	err := json.Unmarshal(req.GetCredentials(), &c)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.credentials == nil {
		n.credentials = make(map[types.SandboxID]types.EgressCredentials)
	}
	n.credentials[types.SandboxID(req.GetId())] = c
	return &agentv1.SetEgressCredentialsResponse{}, err
}

// TakeCredentials returns the latest credentials that the node has received since the previous call.
func (n *Node) TakeCredentials() map[types.SandboxID]types.EgressCredentials {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := n.credentials
	n.credentials = nil
	return out
}

// lookup resolves only proxy.test.
func lookup(_ context.Context, _, host string) ([]netip.Addr, error) {
	if host != "proxy.test." {
		return nil, errors.New("no such host")
	}
	return []netip.Addr{netip.MustParseAddr("203.0.113.7")}, nil
}
