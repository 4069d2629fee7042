package migration

import (
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// nodeView is the planner's view of a node.
type nodeView struct {
	id     types.NodeID
	compat *types.Compatibility
	ready  bool
	// schedulable means that the node is not cordoned. lost means that its paused sandboxes are recovered elsewhere.
	schedulable bool
	lost        bool
	// leaving means that the node is being evacuated.
	leaving bool
	// lowDisk means that the node would evict unused images.
	lowDisk bool
	// joined is set for a node that registered recently.
	joined bool
	// firstSeen is when it first registered with this process.
	firstSeen time.Time
	// has is the node's images and checkpoints. replicas maps the checkpoints that it stores for other nodes to when they were first seen.
	has      map[string]struct{}
	replicas map[string]time.Time
	load     float64
	labels   map[string]string
	taints   []types.Taint
	engines  []string
	projects types.Dedication
	reach    types.Dedication
}

// runs reports whether a node has an engine.
func (n *nodeView) runs(e types.Engine) bool {
	return e.NodeCapability() == "" || slices.Contains(n.engines, e.NodeCapability())
}

// mayRecover reports whether a node serves the project of a replica. The record of an earlier version names none.
func (n *nodeView) mayRecover(r *types.Replica) bool {
	if r.Project == "" {
		return len(n.projects) == 0 || slices.Contains(r.Holders, n.id)
	}
	return n.projects.Serves(types.ParseProject(r.Project))
}

// holds reports whether a node has a checkpoint or a replica of it. An unresponsive node is assumed to have it.
func (n *nodeView) holds(checkpoint string) bool {
	_, replica := n.replicas[checkpoint]
	_, own := n.has[checkpoint]
	return replica || own || !n.ready
}

// copyView is the input of planCopies.
type copyView struct {
	now     time.Time
	nodes   []nodeView
	paused  []types.Sandbox
	records map[types.SandboxID]types.Replica
	// pointed are the sandboxes with a recovery point. points are the records of the replicated ones.
	pointed []types.Sandbox
	points  map[types.SandboxID]cluster.PointRecord
	// sandbox returns a sandbox from the index, and homeOf the node that the records name.
	sandbox func(types.SandboxID) (types.Sandbox, bool)
	homeOf  func(types.SandboxID) types.NodeID
	// lostAtHome reports whether the node in a sandbox's replica record has lost the sandbox.
	lostAtHome func(types.SandboxID) bool
	// alive reports whether a sandbox exists and has not ended.
	alive func(types.SandboxID) bool
	// outliveNode reports whether a sandbox's volumes survive the loss of its node.
	outliveNode func(*types.Sandbox) bool
	// lanes has the recent use of the slots.
	lanes map[lane]laneUse
	// copying has the target of each replication to a node that is in flight.
	copying map[types.SandboxID]types.NodeID
	// stored are the checkpoints that may be in the bucket. writing has the bucketLock of each upload or deletion in flight.
	stored    []string
	writing   map[string]struct{}
	templates []types.Template
	// popular are the builds that sandboxes were recently created from.
	popular map[string]bool
	limits  cluster.Limits
	// restoring means that the records may be older than the nodes.
	restoring bool
	// bucket has the evicted images.
	bucket cluster.BucketImages
	// yielded reports whether an image was evicted in spite of the default placement.
	yielded func(digest string) bool
	// skip reports whether a job is in flight or in backoff.
	skip func(key string) bool
}

// needed returns the checkpoints that a sandbox or a record refers to.
func (v *copyView) needed() map[string]struct{} {
	out := make(map[string]struct{}, len(v.records)+len(v.paused))
	for _, r := range v.records {
		out[r.Checkpoint] = struct{}{}
	}
	for i := range v.paused {
		out[v.paused[i].Checkpoint] = struct{}{}
	}
	for _, r := range v.points {
		out[r.Checkpoint] = struct{}{}
	}
	for i := range v.pointed {
		out[v.pointed[i].RecoveryPoint.Checkpoint] = struct{}{}
	}
	return out
}
