// Package apikeys creates and authenticates API keys and login sessions. It also tracks what each key has created, so that a leaked
// key can be revoked together with its descendants.
package apikeys

import (
	"context"
	"sync"

	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// hosts manages the join tokens and members that can descend from a key.
type hosts interface {
	ListTokens(ctx context.Context) ([]membership.Token, error)
	RevokeToken(ctx context.Context, id string) error
	ListMembers(ctx context.Context) ([]membership.ClusterMember, error)
	Evict(ctx context.Context, m membership.ClusterMember) error
}

// Manager manages API keys and sessions. It is safe for concurrent use.
type Manager struct {
	cluster *cluster.Cluster
	records Records
	hosts   hosts
	servers servers
	sources []AccessSource
	// newKeys is held while keys are counted and a new one is stored, so that concurrent requests cannot exceed the limit.
	newKeys sync.Mutex
}

// New returns a Manager for the keys in records.
func New(cl *cluster.Cluster, records Records, members hosts) *Manager {
	return &Manager{cluster: cl, records: records, hosts: members}
}
