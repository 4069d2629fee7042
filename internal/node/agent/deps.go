package agent

import (
	"context"
	"net/netip"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// network provides each sandbox's network. It has more methods than usual because it covers the whole lifecycle of a network.
type network interface {
	Acquire(ctx context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error)
	SetPolicy(ctx context.Context, id types.SandboxID, p guestnet.Policy) error
	Adopt(ctx context.Context, a guestnet.Attachment, p guestnet.Policy) error
	Release(ctx context.Context, id types.SandboxID) error
	Sweep(ctx context.Context) error
	// Address returns an overlay address that is not in used.
	Address(used map[string]struct{}) (netip.Addr, error)
	networkActivity
	networks
}

// networkActivity reports the traffic between sandboxes that affects their lifecycle.
type networkActivity interface {
	// LastUse returns when guests last received traffic from their network, by their address.
	LastUse() (map[netip.Addr]time.Time, error)
	// TakeDrops returns the packets that the connection limits have dropped since the last call.
	TakeDrops() (map[types.SandboxID]int64, error)
	// AwaitWanted blocks until guests have tried to reach paused sandboxes, and returns those sandboxes. It returns nil when ctx is done.
	AwaitWanted(ctx context.Context) []types.SandboxID
}

// egressFilter logs the outbound traffic of sandboxes, and injects headers into it.
type egressFilter interface {
	SetCredentials(ctx context.Context, id types.SandboxID, c *types.EgressCredentials) error
	// Read returns up to limit entries after the given time, oldest first.
	Read(id types.SandboxID, after time.Time, limit int) ([]types.EgressEntry, error)
}

// networks receives the overlay configuration from a server and reports the state of the connections.
type networks interface {
	SetNetworks(ctx context.Context, req *agentv1.SetNetworksRequest) (*agentv1.SetNetworksResponse, error)
	ListConnections(ctx context.Context, req *agentv1.ListConnectionsRequest) (*agentv1.ListConnectionsResponse, error)
}

// images builds and stores root file system images.
type images interface {
	Path(digest string) (string, error)
	Remove(ctx context.Context, digest string) error
	List(ctx context.Context) ([]store.Image, error)
	imageUpkeep
	imageUse
	transfer.Images
	builder.Images
}

// imageUse is what eviction needs.
type imageUse interface {
	MarkUsed(digest string)
	LastUse(digest string) (at time.Time, ok bool)
	FreePulled(ctx context.Context)
}

// checkpoints stores saved sandboxes.
type checkpoints interface { //nolint:interfacebloat // the whole lifecycle of a checkpoint
	Begin(id string) (*checkpoint.Staging, error)
	Commit(st *checkpoint.Staging, m checkpoint.Manifest) (checkpoint.Manifest, error)
	List() []checkpoint.Manifest
	Remove(id string) error
	Recover(ctx context.Context) error
	Bytes() int64
	// Parcel returns the sandbox metadata that was transferred with a checkpoint.
	Parcel(id string) ([]byte, error)
	scrubber
	transfer.Checkpoints
}

func fromAttachment(a *guestnet.Attachment) journal.Network {
	return journal.Network{NetNS: a.NetNS, Link: a.Link, GuestAddr: a.GuestAddr, Gateway: a.Gateway, Aliased: a.Aliased}
}

func toAttachment(id types.SandboxID, n *journal.Network) guestnet.Attachment {
	return guestnet.Attachment{SandboxID: id, NetNS: n.NetNS, Link: n.Link, GuestAddr: n.GuestAddr, Gateway: n.Gateway}
}

// policyOf returns the policy with which a guest starts or continues. That of a warm sandbox allows nothing, because it has no rules yet.
// Any other sandbox without internet access gets rules that deny everything, so that its denials are logged.
func policyOf(r *journal.Record) guestnet.Policy {
	member, _ := r.Membership()
	p := guestnet.Policy{Project: r.Project, AllowInternet: r.AllowInternet, Rules: r.Egress, Member: member, Aliased: r.Network.Aliased}
	if !r.Warm {
		p.Rules = r.OutboundRules()
	}
	return p
}
