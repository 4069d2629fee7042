// Package liveness tracks which nodes and proxies are online. Each has a record in the store, under a lease that its heartbeats renew.
// Every server can therefore see them, even one that has just started.
package liveness

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Tracker tracks the online nodes and proxies. It is safe for concurrent use.
type Tracker struct {
	cluster *cluster.Cluster
	roster  *roster
	// records is nil if only the members that report to this process are tracked.
	records *store.MemberRecords
}

// New returns an empty tracker. If records is nil, it tracks only the members that report to this process.
func New(cl *cluster.Cluster, records *store.MemberRecords) *Tracker {
	return &Tracker{cluster: cl, roster: newRoster(), records: records}
}

// Load reads which nodes were online when the previous server process stopped. Call it soon after the store has started: the store then
// restarts the TTL of every lease, and nothing renews a lease until its node registers.
func (ps *Tracker) Load(ctx context.Context) error {
	if ps.records == nil {
		return nil
	}
	all, err := ps.records.Presences(ctx)
	if err != nil {
		return fmt.Errorf("read the presence records: %w", err)
	}
	leased := make(map[types.NodeID]bool, len(all))
	for _, p := range all {
		if p.Role == types.RoleNode {
			leased[types.NodeID(p.ID)] = true
		}
	}
	ps.cluster.Nodes.SetLeasedAtStart(leased)
	return nil
}

// Follow sets the observer of proxies and the lookup of member names. Call it before any other method.
func (ps *Tracker) Follow(proxies proxyFollower, nameOf func(context.Context, types.Member) string) {
	ps.roster.proxies, ps.roster.nameOf = proxies, nameOf
}

// IsPersistent reports whether presence records are stored.
func (ps *Tracker) IsPersistent() bool { return ps.records != nil }
