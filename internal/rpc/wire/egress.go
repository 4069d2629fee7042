package wire

import (
	"net/netip"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// EgressToWire encodes outbound rules, which may be nil.
func EgressToWire(r *types.EgressRules) *agentv1.EgressRules {
	if r == nil {
		return nil
	}
	return &agentv1.EgressRules{Allow: r.Allow, Deny: r.Deny, DnsServers: r.DNSServers, NoDns: r.NoDNS(), InjectHosts: r.InjectHosts, Proxied: r.Proxied, Revision: r.Revision}
}

// EgressFromWire decodes outbound rules. It returns nil if there are none.
func EgressFromWire(w *agentv1.EgressRules) *types.EgressRules {
	if len(w.GetAllow())+len(w.GetDeny()) == 0 && w.GetRevision() == "" {
		return nil
	}
	r := &types.EgressRules{
		Allow: w.GetAllow(), Deny: w.GetDeny(), DNSServers: w.GetDnsServers(), InjectHosts: w.GetInjectHosts(), Proxied: w.GetProxied(), Revision: w.GetRevision(),
	}
	if w.GetNoDns() {
		r.DNSServers = []string{}
	}
	return r
}

// EgressLogToWire encodes the entries of an egress log.
func EgressLogToWire(entries []types.EgressEntry) []*agentv1.EgressEntry {
	out := make([]*agentv1.EgressEntry, len(entries))
	for i := range entries {
		e := &entries[i]
		out[i] = &agentv1.EgressEntry{
			Time: TimeToWire(e.Time), Protocol: e.Protocol, Name: e.Name, Port: uint32(e.Port), Verdict: e.Verdict, Rule: e.Rule, Reason: e.Reason,
			Closed: e.Closed, SentBytes: e.SentBytes, ReceivedBytes: e.ReceivedBytes, Skipped: e.Skipped,
		}
		if e.Address.IsValid() {
			out[i].Address = e.Address.String()
		}
	}
	return out
}

// EgressLogFromWire decodes the entries of an egress log.
func EgressLogFromWire(entries []*agentv1.EgressEntry) []types.EgressEntry {
	out := make([]types.EgressEntry, len(entries))
	for i, w := range entries {
		address, _ := netip.ParseAddr(w.GetAddress()) // an entry may have none
		out[i] = types.EgressEntry{
			Time: TimeFromWire(w.GetTime()), Protocol: w.GetProtocol(), Name: w.GetName(), Address: address, Port: uint16(w.GetPort()), //nolint:gosec // a port
			Verdict: w.GetVerdict(), Rule: w.GetRule(), Reason: w.GetReason(),
			Closed: w.GetClosed(), SentBytes: w.GetSentBytes(), ReceivedBytes: w.GetReceivedBytes(), Skipped: w.GetSkipped(),
		}
	}
	return out
}
