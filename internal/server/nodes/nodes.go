// Package nodes manages the lifecycle of nodes: registration, reports, heartbeat timeouts, labels and taints, drains and removal.
//
// Nodes report through node.v1 (report.go). A node is the source of truth, but only for its own sandboxes (foreign.go).
package nodes

import (
	"context"
	"errors"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/liveness"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// Config has the dependencies of the node manager.
type Config struct {
	Cluster    *cluster.Cluster
	Templates  *templates.Manager
	Liveness   *liveness.Tracker
	Membership *membership.Manager
	Routing    *routing.Router
	Sandboxes  *sandboxes.Manager
	Migration  *migration.Migrator
	Volumes    *volumes.Manager
	Networks   *networks.Manager
	VMs        *vms.Manager
	// Records, Settings and Policies store the node records, their settings and the scheduling policy.
	Records  NodeRecords
	Settings SettingsRecords
	Policies PolicyRecords
	Services *projects.Services
	// EgressCA returns the certificate that sandboxes with header injection must trust.
	EgressCA func(context.Context) (string, error)
	// Store is nil on a standalone node.
	Store *store.Store
}

// Manager manages the nodes of a cluster. It is safe for concurrent use.
type Manager struct {
	services  *projects.Services
	cluster   *cluster.Cluster
	templates *templates.Manager
	presence  *liveness.Tracker
	members   *membership.Manager
	routing   *routing.Router
	sandboxes *sandboxes.Manager
	migration *migration.Migrator
	volumes   *volumes.Manager
	networks  *networks.Manager
	vms       *vms.Manager

	records  NodeRecords
	settings SettingsRecords
	policies PolicyRecords
	store    *store.Store
	drains   *drains
	egressCA func(context.Context) (string, error)
	// registering is held for reading during a registration.
	registering sync.RWMutex
	// updating has a lock for each node whose settings are being written.
	updating keylock.Set[types.NodeID]
}

// New returns a node manager. It activates the stored scheduling policy, if there is one.
func New(ctx context.Context, cfg Config) (*Manager, error) {
	ns := &Manager{
		cluster: cfg.Cluster, templates: cfg.Templates, presence: cfg.Liveness, members: cfg.Membership, routing: cfg.Routing, sandboxes: cfg.Sandboxes,
		migration: cfg.Migration, volumes: cfg.Volumes, networks: cfg.Networks, vms: cfg.VMs, records: cfg.Records, settings: cfg.Settings, policies: cfg.Policies, drains: newDrains(),
		egressCA: cfg.EgressCA, services: cfg.Services, store: cfg.Store,
	}
	return ns, errors.Join(ns.loadPolicy(ctx), ns.FinishUpgrade(ctx))
}

// Run checks heartbeats and runs drains until ctx is done.
func (ns *Manager) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { ns.watchNodes(ctx) })
	loops.Go(func() { ns.runDrains(ctx) })
	loops.Go(func() { ns.expireCordons(ctx) })
	loops.Go(func() { ns.removeEvacuated(ctx) })
	loops.Wait()
}
