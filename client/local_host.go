package client

import (
	"context"
	"net/http"
	"time"
)

// Routes that only a daemon's Unix socket serves.
const (
	LocalHostPath        = "/local/machine"
	LocalTargetsPath     = "/local/targets"
	LocalLaunchTokenPath = "/local/phrase"
)

// LocalHost is a host's own view of the cluster. It is available while the server is unreachable.
type LocalHost struct {
	Name string `json:"name"`
	// NodeID is empty if the host is not a node.
	NodeID string `json:"node_id,omitempty"`
	// Number is the --id of `cloister launch`, or 0 if the host was not launched.
	Number uint32 `json:"number,omitempty"`
	// Waits describes what the host waits for. It is empty once the host is in a cluster.
	Waits string `json:"waits,omitempty"`
	// Targets are the hosts that this host dials. Peers are the hosts that it has discovered. Only launched hosts have them.
	Targets []LaunchTarget `json:"targets"`
	Peers   []LaunchPeer   `json:"peers"`
	// Connections are the overlay tunnels to other nodes. Addresses and Names describe the sandboxes in private networks.
	Connections []Tunnel    `json:"connections"`
	Addresses   AddressPool `json:"addresses"`
	Names       []DNSName   `json:"names"`
	// Problems are those of the host's node, checked for this request.
	Problems []HostProblem `json:"problems,omitempty"`
	// Finishing are the earlier daemons that still have connections.
	Finishing []FinishingProcess `json:"finishing,omitempty"`
}

// FinishingProcess is a daemon that a reload or an upgrade has replaced.
type FinishingProcess struct {
	PID     int    `json:"pid"`
	Version string `json:"version"`
	// Connections is the number of its open client connections. It closes them at Deadline.
	Connections int       `json:"connections"`
	Deadline    time.Time `json:"deadline"`
}

// LaunchTarget is a host that a launched host keeps dialing.
type LaunchTarget struct {
	Host string `json:"host"`
	// State is "reached", "self", "dialing" or "not reached".
	State string `json:"state"`
	// Reason explains why the target is unreachable.
	Reason string `json:"reason,omitempty"`
}

// LaunchPeer is a host that was discovered through gossip.
type LaunchPeer struct {
	Number  uint32 `json:"number"`
	Name    string `json:"name"`
	Address string `json:"address,omitempty"`
	// State is "member", "waiting", "not believed" (unverified), or "away" (an offline member).
	State string `json:"state"`
	// Member is the ROLE/ID of a peer whose certificate was verified.
	Member  string `json:"member,omitempty"`
	Version string `json:"version,omitempty"`
	// Reason explains why the peer is unverified.
	Reason string `json:"reason,omitempty"`
}

// AddressPool is the pool from which a node assigns addresses in private networks.
type AddressPool struct {
	// Ready reports whether an address is available. Reason explains why not.
	Ready  bool   `json:"ready"`
	Reason string `json:"reason,omitempty"`
	// Range is the cluster's range. Prefixes are this node's parts of it, with Size addresses in total.
	Range    string   `json:"range,omitempty"`
	Prefixes []string `json:"prefixes"`
	Size     int      `json:"size"`
	// Running counts the running sandboxes that use one of this node's addresses, on any node.
	Running int `json:"running"`
	// Filling is a warning, on a server, that most of the range is assigned to nodes.
	Filling string `json:"filling,omitempty"`
}

// DNSName is a DNS name that the host serves to the sandboxes of one network.
type DNSName struct {
	Host      string `json:"host"`
	Address   string `json:"address"`
	Network   string `json:"network"`
	SandboxID string `json:"sandbox_id"`
	// NodeID is the sandbox's node.
	NodeID string `json:"node_id"`
}

// ChangeTargetsRequest is the body of POST /local/targets.
type ChangeTargetsRequest struct {
	Connect []string `json:"connect,omitempty"`
	Forget  []string `json:"forget,omitempty"`
	// Replace deletes all targets other than those in Connect.
	Replace bool `json:"replace,omitempty"`
}

// ReplaceLaunchTokenRequest is the body of POST /local/phrase.
type ReplaceLaunchTokenRequest struct {
	// Phrase is the new launch token.
	Phrase string `json:"phrase"`
}

// ReplaceLaunchToken replaces the launch token on all launched hosts, and returns when they use the new one. It requires a client from
// [NewLocal] on the server.
func (c *Client) ReplaceLaunchToken(ctx context.Context, phrase string) error {
	_, err := c.call(ctx, http.MethodPost, LocalLaunchTokenPath, ReplaceLaunchTokenRequest{Phrase: phrase}, nil)
	return err
}

// GetLocalHost returns this host's own view of the cluster. It requires a client from [NewLocal].
func (c *Client) GetLocalHost(ctx context.Context) (LocalHost, error) {
	return get[LocalHost](ctx, c, LocalHostPath)
}

// ChangeTargets changes the hosts that this host dials. It requires a client from [NewLocal].
func (c *Client) ChangeTargets(ctx context.Context, change ChangeTargetsRequest) error {
	_, err := c.call(ctx, http.MethodPost, LocalTargetsPath, change, nil)
	return err
}
