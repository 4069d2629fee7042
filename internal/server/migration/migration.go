// Package migration moves sandboxes between nodes, replicates the checkpoints of paused sandboxes, recovers them when their node is lost,
// and cleans up after interrupted operations.
//
// A move (migrate.go) has five steps: depart, receive, commit the placement, arrive, forget. If several nodes have a copy of a sandbox, the
// generation in the stored placement determines the authoritative one, and reconcile.go enforces that.
//
// A resume first deletes the sandbox's replica record by compare-and-swap, and a recovery (recover.go) first updates it that way, so only
// one of them succeeds. replicate.go is the pure planner of replication jobs, points.go its part for recovery points, and
// evacuate.go that for nodes that leave. evict.go frees the disks of nodes that are low on space,
// and image_copies.go tracks the images that they have moved to the bucket.
//
// The mutex of the replication state comes before that of the cluster's node table in the lock order.
package migration

import (
	"context"
	"sync"

	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// Migrator moves and replicates sandboxes. It is safe for concurrent use.
type Migrator struct {
	cluster     *cluster.Cluster
	templates   *templates.Manager
	sandboxes   *sandboxes.Manager
	volumes     *volumes.Manager
	admission   *admission.Controller
	Replication *Replication
}

// New returns a Migrator for a cluster.
func New(cl *cluster.Cluster, cat *templates.Manager, ctl *sandboxes.Manager, vols *volumes.Manager, admit *admission.Controller) *Migrator {
	return &Migrator{cluster: cl, templates: cat, sandboxes: ctl, volumes: vols, admission: admit, Replication: newCopies()}
}

// Run runs the replication and reconcile loops until ctx is done.
func (mg *Migrator) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { mg.runReconcile(ctx) })
	loops.Go(func() { mg.runReplicas(ctx) })
	loops.Wait()
}
