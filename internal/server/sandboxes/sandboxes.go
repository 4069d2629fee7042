// Package sandboxes implements the server's sandbox operations, one file per operation.
//
// A create has four steps. It prepares the node's request (create.go), is admitted (package admission), is dispatched to a node and binds
// its injection (dispatch.go). It writes to the store only for an idempotency key, an injection or a repetition after a failover.
//
// The package does not run sandboxes, dial guests or handle HTTP.
package sandboxes

import (
	"context"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// Manager performs operations on sandboxes. It is safe for concurrent use.
type Manager struct {
	cluster   *cluster.Cluster
	templates *templates.Manager
	images    *imagecache.Cache
	volumes   *volumes.Manager
	routing   *routing.Router
	networks  *networks.Manager
	injection *injection.Manager
	admission *admission.Controller
	keys      *idempotency
	records   RecordReader

	// Mover must be set before requests are served. It cannot be part of Config, because it uses the Manager.
	Mover Mover
	// Checkpoints tracks the checkpoints of snapshots and forks.
	Checkpoints *Checkpoints

	wakes flight.Group[types.SandboxID, types.Route] // deduplicates auto-resumes
	// Expiries is the state for expiry decisions.
	Expiries *Expiries
	// interrupted has the sandboxes that Run resumes.
	interrupted *interruptedSet
	// abandoned has the time at which each attempt was abandoned. duplicates signals a report of their sandboxes, and has capacity 1.
	abandoned  documents.Collection[string, time.Time]
	duplicates chan struct{}
}

// Mover moves sandboxes to the nodes on which they can run.
type Mover interface {
	// MoveForResume moves a paused sandbox to the node of capacity or, if that is nil, to any that can run it.
	MoveForResume(ctx context.Context, id types.SandboxID, from types.NodeID, capacity *cluster.Reservation) error
	// MoveRecoverable moves a recoverable sandbox, whose lock the caller holds.
	MoveRecoverable(ctx context.Context, box types.Sandbox, to types.NodeID) (types.Sandbox, error)
}

// Config has the dependencies of the sandbox manager. All are required.
type Config struct {
	Cluster   *cluster.Cluster
	Admission *admission.Controller
	Templates *templates.Manager
	Images    *imagecache.Cache
	Volumes   *volumes.Manager
	Networks  *networks.Manager
	Routing   *routing.Router
	Injection *injection.Manager
	Pins      Pins
	Records   RecordReader
}

// New returns a sandbox manager.
func New(cfg Config) *Manager {
	return &Manager{
		cluster: cfg.Cluster, templates: cfg.Templates, images: cfg.Images, volumes: cfg.Volumes, networks: cfg.Networks, routing: cfg.Routing, admission: cfg.Admission, Expiries: newExpiries(),
		interrupted: watchInterrupted(cfg.Cluster.Index), injection: cfg.Injection, records: cfg.Records, wakes: flight.Group[types.SandboxID, types.Route]{Detached: true},
		duplicates: make(chan struct{}, 1), keys: &idempotency{cluster: cfg.Cluster, pins: cfg.Pins}, Checkpoints: newCheckpoints(cfg.Cluster, cfg.Templates),
	}
}

// Run resumes interrupted sandboxes, and deletes orphaned checkpoints and images from nodes, until ctx is done. It then cancels pending auto-resumes.
func (c *Manager) Run(ctx context.Context) {
	defer c.wakes.Close(errdefs.Unavailablef("the server is stopping"))
	var loops sync.WaitGroup
	loops.Go(func() { c.resumeInterrupted(ctx) })
	loops.Go(func() { c.runAbandoned(ctx) })
	c.Checkpoints.runSweeps(ctx)
	loops.Wait()
}

// Prune evicts stale activity.
func (c *Manager) Prune(now time.Time) { c.Expiries.merge(c.routing.Prune(now), c.cluster.Index.Has) }
