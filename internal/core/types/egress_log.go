package types

import (
	"net/netip"
	"time"
)

// MaxEgressEntries is the maximum number of entries that one read of an egress log returns.
const MaxEgressEntries = 5000

// The verdicts in an egress log.
const (
	EgressAllowed = "allowed"
	EgressDenied  = "denied"
)

// EgressEntry is a line of a sandbox's egress log: a decision on a connection or a DNS query, or the end of a connection.
type EgressEntry struct {
	// Time increases strictly within the log of one sandbox.
	Time time.Time `json:"time"`
	// Protocol is dns, http or tls if the decision was by name. Otherwise it is tcp, udp, icmp or the number of the IP protocol.
	Protocol string     `json:"protocol"`
	Name     string     `json:"name,omitempty"`
	Address  netip.Addr `json:"address,omitzero"`
	Port     uint16     `json:"port,omitempty"`
	Verdict  string     `json:"verdict"`
	// Rule is the entry that decided. It is empty if none matched.
	Rule string `json:"rule,omitempty"`
	// Reason explains a denial that no rule caused, or why an allowed connection failed.
	Reason string `json:"reason,omitempty"`
	// Closed marks the second entry of an allowed connection. It has the bytes that the sandbox sent and received.
	Closed        bool  `json:"closed,omitempty"`
	SentBytes     int64 `json:"sent_bytes,omitempty"`
	ReceivedBytes int64 `json:"received_bytes,omitempty"`
	// Skipped is the number of entries before this one that the log's rate limit dropped.
	Skipped int64 `json:"skipped,omitempty"`
}
