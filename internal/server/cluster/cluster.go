// Package cluster is the server's in-memory view of nodes and sandboxes. It also has the first steps of every operation: find a sandbox,
// and send a command to its node.
//
// The sandbox index is rebuilt from the reports of the nodes, which are the source of truth. Only its lost sandboxes are stored, and only
// with several servers. Commands reach nodes only through agent.v1.
//
// Locks serializes the operations on each sandbox, and is acquired before any mutex. Unless a comment says otherwise, no mutex in this
// package is held during I/O or while another is acquired.
package cluster

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// Config configures a Cluster.
type Config struct {
	Agents  Agents
	History History
	Log     *slog.Logger
	Limits  Limits
	About   About
	Policy  scheduler.Policy
	Random  scheduler.Source
	// Store is nil in a node's standalone control plane, which makes no decisions about sandboxes.
	Store *store.Store
	// Replicated means that the store also has the lost sandboxes.
	Replicated bool
	// Nodes are the stored node records. Settings are the administrator's settings for each node.
	Nodes    []types.Node
	Settings map[types.NodeID]types.NodeSettings
	// CopySecret derives the encryption keys of objects in the bucket. It is nil if there is no bucket.
	CopySecret []byte
	// GrantSecret derives the keys of the grants for transfers between nodes.
	GrantSecret []byte
}

// Cluster is the server's view of the cluster. It is safe for concurrent use.
type Cluster struct {
	Log     *slog.Logger
	Limits  Limits
	About   About
	Started time.Time
	// Restoring is set while the store may be older than the nodes. See package restore.
	Restoring atomic.Bool
	// BackupCreatedAt is the time of the backup of a pending restore. It is zero if that is unknown, and is set before requests are served.
	BackupCreatedAt time.Time
	// VolumeOf returns the record of a volume. It may be nil, and is set before requests are served.
	VolumeOf func(types.VolumeID) (types.Volume, bool)

	Index *Index
	Nodes *NodeTable
	// Images has the locations of images and checkpoints.
	Images *ImageTable
	// VMs has the VMs, which are routed like sandboxes.
	VMs *VMTable
	// Records caches the store's per-sandbox records.
	Records *Records
	Locks   *keylock.Set[types.SandboxID]
	Orphans *Orphans
	// Lost is nil unless Config.Replicated is set.
	Lost *LostRecords
	// Points has the records of replicated recovery points.
	Points *PointRecords
	// Routes is the log of route changes that proxies follow.
	Routes *RouteLog
	// Quotas tracks the quotas and usage of projects and users.
	Quotas *quota.Tracker
	// Ceilings has the outbound ceilings of projects.
	Ceilings Ceilings
	// Defaults has the defaults that projects set for their sandboxes.
	Defaults ProjectDefaults
	// CPUTime counts the CPU time that each project's sandboxes use.
	CPUTime *cputime.Counter
	// Demand has the requests that no node had capacity for.
	Demand Demand
	// Queue has the requests that wait for quota or capacity. Only package admission adds them. Its mutex is acquired before those of Index, Nodes and Quotas.
	Queue *waitqueue.Queue

	History History
	// Placements stores where sandboxes, their replicas and their pending kills are. It is nil on a node.
	Placements *store.PlacementRecords

	agents Agents
	// lookups rate-limits the node queries for IDs that are not in the index.
	lookups     *rate.Limiter
	copySecret  []byte
	grantSecret []byte
	creations   creations
}

// NewSandboxLocks returns locks whose waits fail with ErrUnavailable.
func NewSandboxLocks() *keylock.Set[types.SandboxID] {
	return &keylock.Set[types.SandboxID]{Busy: func(id types.SandboxID) error {
		return errdefs.Unavailablef("timed out waiting for a move or another operation on sandbox %s; retry later", id)
	}}
}

// lookupsPerSecond limits the node queries for unknown IDs, because any client can invent an ID.
const lookupsPerSecond = 200

// New returns a Cluster with the stored nodes and lost sandboxes. Node reports fill the index.
func New(ctx context.Context, cfg Config) (*Cluster, error) {
	c := &Cluster{
		Log: cfg.Log, Limits: cfg.Limits, About: cfg.About, Started: time.Now(),
		Index: newIndex(cfg.Limits.EndedFor, cfg.Limits.EndedMax), Nodes: newNodeTable(cfg.Policy, cfg.Random, cfg.Limits),
		Records: newRecords(), Locks: NewSandboxLocks(), Orphans: newOrphans(), Routes: newRouteLog(), CPUTime: cputime.NewCounter(),
		History: cfg.History,
		agents:  cfg.Agents, lookups: rate.NewLimiter(lookupsPerSecond, lookupsPerSecond), copySecret: cfg.CopySecret, grantSecret: cfg.GrantSecret,
	}
	c.Index.routes, c.Nodes.routes = c.Routes, c.Routes
	c.Quotas, c.Images, c.VMs = c.Index.quotas, c.Nodes.images, newVMTable(c.Routes)
	c.Queue = waitqueue.New()
	c.Nodes.roomChanged, c.Quotas.Freed = c.Queue.Notify, c.Queue.Notify
	for _, n := range cfg.Nodes {
		c.Nodes.restore(n, cfg.Settings[n.ID], c.Started)
	}
	c.Points = &PointRecords{cluster: c, writing: NewSandboxLocks(), unsaved: map[types.SandboxID]types.Replica{}}
	if cfg.Store == nil {
		return c, nil
	}
	c.Placements = cfg.Store.PlacementRecords
	err := errors.Join(
		c.loadRecords(ctx), c.Points.stored.Load(ctx, cfg.Store, "recovery-points"),
		c.Ceilings.byName.Load(ctx, cfg.Store, "egress-ceilings"), c.Defaults.byName.Load(ctx, cfg.Store, "project-defaults"),
	)
	if err == nil && cfg.Replicated {
		err = c.loadLost(ctx, cfg.Store)
	}
	return c, err
}
