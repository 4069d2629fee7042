// Package sandboxes implements the server's sandbox operations, one file per operation.
//
// A create (create.go) validates the request, resolves the template, may wait for room (wait.go), schedules it, calls the node and
// indexes the response (dispatch.go). It writes to the store only for an idempotency key, an injection or a repetition after a failover.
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
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
	"github.com/cloister-dev/cloister/internal/server/injection"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/routing"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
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
	pins      Pins
	records   RecordReader
	newPins   pinCounts

	// MoveForResume moves a paused sandbox to a node that can run it: that of room, if it holds any. migration.New sets it.
	MoveForResume func(ctx context.Context, id types.SandboxID, from types.NodeID, room *cluster.Reservation) error
	// MoveRecoverable moves a recoverable sandbox, whose lock the caller holds. migration.New sets it.
	MoveRecoverable func(ctx context.Context, box types.Sandbox, to types.NodeID) (types.Sandbox, error)
	// Requirements returns what a sandbox needs from another node. migration.New sets it.
	Requirements func(ctx context.Context, box *types.Sandbox, resuming bool) (scheduler.Request, error)

	saving saving
	wakes  flight.Group[types.SandboxID, types.Route] // deduplicates auto-resumes
	// Expiries is the state for expiry decisions.
	Expiries *Expiries
	// sweeps passes the checkpoints of registering nodes to Run.
	sweeps chan sweepJob
	// interrupted has the sandboxes that Run resumes.
	interrupted *interruptedSet
	// abandoned has the time at which each attempt was abandoned. duplicates signals a report of their sandboxes, and has capacity 1.
	abandoned  documents.Collection[string, time.Time]
	duplicates chan struct{}
}

// Config has the dependencies of the sandbox manager. All are required.
type Config struct {
	Cluster   *cluster.Cluster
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
		cluster: cfg.Cluster, templates: cfg.Templates, images: cfg.Images, volumes: cfg.Volumes, networks: cfg.Networks, routing: cfg.Routing, pins: cfg.Pins, Expiries: newExpiries(), sweeps: make(chan sweepJob, maxSweeps),
		interrupted: watchInterrupted(cfg.Cluster.Index), injection: cfg.Injection, records: cfg.Records, wakes: flight.Group[types.SandboxID, types.Route]{Detached: true},
		duplicates: make(chan struct{}, 1),
	}
}

// Run resumes interrupted sandboxes, and deletes orphaned checkpoints and images from nodes, until ctx is done. It then cancels pending auto-resumes.
func (c *Manager) Run(ctx context.Context) {
	defer c.wakes.Close(errdefs.Unavailablef("the server is stopping"))
	var loops sync.WaitGroup
	loops.Go(func() { c.resumeInterrupted(ctx) })
	loops.Go(func() { c.runAbandoned(ctx) })
	c.runSweeps(ctx)
	loops.Wait()
}

// Prune evicts stale activity.
func (c *Manager) Prune(now time.Time) { c.Expiries.merge(c.routing.Prune(now), c.cluster.Index.Has) }
