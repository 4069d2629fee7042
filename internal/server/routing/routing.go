// Package routing sends sandbox routes to proxies and collects their activity reports.
//
// Proxies follow a numbered log of route changes, so they can resume after a reconnect. This package also derives the client tokens of
// sandboxes, from a secret that nodes do not have.
package routing

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/liveness"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// Config configures a Router.
type Config struct {
	// Secret derives the tokens of sandboxes without a separate agent token, and all nodes know it. ClientSecret derives all other client
	// tokens, and no node knows it.
	Secret, ClientSecret []byte
	// DialedProxies are the addresses of the proxies that this server dials. No sandbox counts as idle until each of them has reported.
	DialedProxies []string
	// Holders checks the keys that tokens are bound to.
	Holders holderChecker
	// OnListeners receives the ports of a proxy's daemon, and none when it leaves. It may be nil.
	OnListeners func(proxy string, listeners []string)
}

// Router serves the routes of sandboxes. It is safe for concurrent use.
type Router struct {
	cluster  *cluster.Cluster
	presence *liveness.Tracker
	members  *membership.Manager
	Usage    *Activity
	// Secret is known to all nodes.
	Secret []byte

	clientSecret []byte
	signatures   *signatureCache
	holders      holderChecker
	issued       issuedTokens
	// rotations has a secret for each sandbox or VM whose tokens were rotated. Only servers know it, so a rotation needs neither the guest nor its node.
	rotations   documents.Collection[types.SandboxID, []byte]
	onListeners func(proxy string, listeners []string)
	// snapshots caches the full table for proxies that need a snapshot.
	snapshots snapshotCache
}

// New returns a Router for a cluster.
func New(cl *cluster.Cluster, there *liveness.Tracker, members *membership.Manager, cfg Config) *Router {
	return &Router{
		cluster: cl, presence: there, members: members, Secret: cfg.Secret, clientSecret: cfg.ClientSecret, signatures: newSignatureCache(), onListeners: cfg.OnListeners,
		Usage: newActivity(time.Now(), !there.IsPersistent(), cfg.DialedProxies), holders: cfg.Holders,
	}
}

// Prune evicts stale state, and returns the activity that evicted proxies had reported.
func (rt *Router) Prune(now time.Time) (past []types.Activity) {
	rt.snapshots.prune()
	rt.issued.prune(rt.cluster.Index.Has)
	return rt.Usage.prune(now, rt.cluster.Index.Has)
}
