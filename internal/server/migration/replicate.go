package migration

import (
	"cmp"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// jobKind is the type of a replication job.
type jobKind string

// The kinds of job, most urgent first.
const (
	// jobRecover recovers a lost node's paused sandbox on Node. jobFinish completes an interrupted recovery.
	jobRecover jobKind = "recover"
	jobFinish  jobKind = "finish"
	// jobRevert returns a sandbox to its earlier node after its recovery has lost the target and every replica.
	jobRevert jobKind = "revert"
	// jobPromotePoint turns the point record of a sandbox whose guest is dead into a replica record, from which jobRecover recovers it.
	jobPromotePoint jobKind = "promote_point"
	// jobSavePoint writes a point record with the sandbox's current settings. jobDeletePoint deletes an obsolete one.
	jobSavePoint   jobKind = "save_point"
	jobDeletePoint jobKind = "delete_point"
	// jobDeleteRecord deletes an obsolete replica record.
	jobDeleteRecord jobKind = "unrecord"
	// jobReplicate replicates a paused sandbox's checkpoint, or a recovery point, to Node, or to the bucket if Node is empty.
	jobReplicate jobKind = "guard"
	// jobSyncImages lists the evicted images in the bucket, and deletes those that no build needs.
	jobSyncImages jobKind = "sync_images"
	// jobEvict has Node evict unused images.
	jobEvict jobKind = "evict"
	// jobPrefetch prefetches a template build on Node, and starts warm sandboxes if warm is set.
	jobPrefetch jobKind = "spread"
	// jobDeleteReplica deletes an unreferenced replica from Node.
	jobDeleteReplica jobKind = "forget"
	// jobDeleteStored has Node delete a checkpoint from the bucket.
	jobDeleteStored jobKind = "unstore"
)

// Job is one replication task. It contains every decision, so executing it makes none.
type Job struct {
	kind    jobKind
	Node    types.NodeID
	box     types.Sandbox
	replica types.Replica
	// Template and Build are set for jobPrefetch.
	Template types.TemplateID
	Build    types.Build
	warm     bool
	// checkpoint is set for jobDeleteReplica and jobDeleteStored.
	checkpoint string
	// copies is set for jobEvict. It has the number of nodes that should have each image, or -1 for all.
	copies map[string]int
	// storable is set for jobEvict. It has the images that Node may move to the bucket.
	storable map[string]buildRef
}

// key identifies the job for deduplication and backoff.
func (j *Job) key() string {
	return string(j.kind) + "/" + string(j.Node) + "/" + string(j.box.ID) + j.box.RecoveryPoint.Checkpoint + string(j.replica.ID) + j.Build.ID + j.checkpoint
}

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
	// storesCauses means that the node has types.CapabilityCauses.
	storesCauses bool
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
	// bucket has the evicted images. upgraded means that every node can fetch them.
	bucket   cluster.BucketImages
	upgraded bool
	// skip reports whether a job is in flight or in backoff.
	skip func(key string) bool
}

// replicaGrace is how long a replica without a record is retained, because the record may be about to be written.
const replicaGrace = time.Minute

// planCopies returns a limited number of replication jobs, most urgent first. It is pure.
func planCopies(v *copyView, most int) []Job {
	p := newCopyPlan(v, most)
	p.recoveries()
	p.pointRecords()
	p.replications()
	p.imageSync()
	p.evictions()
	p.prefetches()
	p.deletions()
	return p.jobs
}

type copyPlan struct {
	*copyView
	limit int
	jobs  []Job
	// current are the checkpoints that are needed.
	current                map[string]struct{}
	nodeSeeds, bucketSeeds seeds
	// permanent means that a node that is not ephemeral can store copies.
	permanent bool
}

func newCopyPlan(v *copyView, limit int) *copyPlan {
	p := &copyPlan{copyView: v, limit: limit, current: v.needed()}
	p.nodeSeeds, p.bucketSeeds = v.findSeeds(p.current)
	p.permanent = slices.ContainsFunc(v.nodes, func(n nodeView) bool { return n.ready && n.schedulable && !n.ephemeral() })
	return p
}

// add appends a job unless the plan is full, and reports whether more fit.
func (p *copyPlan) add(j Job) bool {
	if len(p.jobs) < p.limit && !p.skip(j.key()) {
		p.jobs = append(p.jobs, j)
	}
	return len(p.jobs) < p.limit
}

func (p *copyPlan) node(id types.NodeID) *nodeView {
	i := slices.IndexFunc(p.nodes, func(n nodeView) bool { return n.id == id })
	if i < 0 {
		return nil
	}
	return &p.nodes[i]
}

// compatOf returns the compatibility properties of a node, or nil if it is unknown.
func (p *copyPlan) compatOf(id types.NodeID) *types.Compatibility {
	if n := p.node(id); n != nil {
		return n.compat
	}
	return nil
}

// constraints returns a sandbox's hard scheduling constraints. Its metadata overrides its template. Parse errors are ignored, because the create
// has already validated both.
func (p *copyPlan) constraints(template types.TemplateID, metadata map[string]string) scheduler.Request {
	var r scheduler.Request
	if i := slices.IndexFunc(p.templates, func(t types.Template) bool { return t.ID == template }); i >= 0 {
		_ = cluster.TemplateConstraints(&r, p.templates[i])
	}
	_ = cluster.ReadConstraints(&r, cluster.HardConstraints(metadata))
	return r
}

// gone reports whether a node is unknown or considered lost.
func (p *copyPlan) gone(id types.NodeID) bool {
	n := p.node(id)
	return n == nil || n.lost
}

// best returns the least loaded ready node for which ok returns true.
func (p *copyPlan) best(ok func(*nodeView) bool) *nodeView {
	var out *nodeView
	for i := range p.nodes {
		n := &p.nodes[i]
		if n.ready && ok(n) && (out == nil || cmp.Or(cmp.Compare(n.load, out.load), cmp.Compare(n.id, out.id)) < 0) {
			out = n
		}
	}
	return out
}

// recoveries plans the recovery of the paused sandboxes of lost nodes.
func (p *copyPlan) recoveries() {
	paused := make(map[types.SandboxID]*types.Sandbox, len(p.paused))
	for i := range p.paused {
		paused[p.paused[i].ID] = &p.paused[i]
	}
	for _, r := range p.records {
		home := p.node(r.Home)
		switch {
		case p.restoring && (p.gone(r.Home) || p.lostAtHome(r.ID)): // the sandbox may have resumed or moved after the backup
		case p.gone(r.Home), p.lostAtHome(r.ID), r.Sandbox != nil && !r.Returning:
			if to := p.newHome(r); to != nil {
				p.add(Job{kind: jobRecover, Node: to.id, replica: r})
			} else if r.Returning {
				p.add(Job{kind: jobRevert, replica: r})
			}
		case r.Returning && home.ready:
			p.add(Job{kind: jobFinish, Node: r.Home, replica: r})
		case !r.Returning && home.ready:
			p.atReadyHome(r, paused[r.ID], home)
		}
		if len(p.jobs) >= p.limit {
			return
		}
	}
}

// atReadyHome plans the step for the record of a sandbox whose node is ready. box is nil unless the sandbox is paused.
func (p *copyPlan) atReadyHome(r types.Replica, box *types.Sandbox, home *nodeView) {
	if box == nil || box.NodeID != r.Home || box.Generation > r.Generation {
		p.add(Job{kind: jobDeleteRecord, replica: r})
	} else if home.leaving && !p.restoring {
		p.handOver(r)
	}
}

// newHome returns the node to recover a sandbox on: one with a replica or, if the bucket has one, any suitable node.
func (p *copyPlan) newHome(r types.Replica) *nodeView {
	made := r.MadeOn
	if made == nil {
		made = p.compatOf(r.Home)
	}
	bounds := p.constraints(r.TemplateID, r.Where)
	anyVersion := r.Sandbox == nil || !needsCauses(onArrival(&r))
	suits := func(n *nodeView) bool {
		return !n.leaving && (anyVersion || n.storesCauses) && n.compat.CanRestore(made) && n.runs(r.Engine) && n.mayRecover(&r) && bounds.Allows(n.labels, n.taints)
	}
	to := p.best(func(n *nodeView) bool {
		return slices.Contains(r.Holders, n.id) && n.holds(r.Checkpoint) && suits(n) && !p.skip((&Job{kind: jobRecover, Node: n.id, replica: r}).key())
	})
	if to == nil && r.Bucket {
		to = p.best(func(n *nodeView) bool {
			return n.schedulable && (n.id != r.Home || p.lostAtHome(r.ID) || r.Sandbox != nil) && suits(n)
		})
	}
	return to
}

// holds reports whether a node has a checkpoint or a replica of it. An unresponsive node is assumed to have it.
func (n *nodeView) holds(checkpoint string) bool {
	_, replica := n.replicas[checkpoint]
	_, own := n.has[checkpoint]
	return replica || own || !n.ready
}

// replications plans the replication of paused sandboxes and of recovery points. The sandboxes of nodes that are leaving come first, the
// smallest first.
func (p *copyPlan) replications() {
	for _, box := range p.pausedOnLeavingNodes() {
		if !box.RecoveryPoint.Exists() && !p.replicate(box, p.records[box.ID]) {
			return
		}
	}
	for i := range p.paused {
		box := &p.paused[i]
		if home := p.node(box.NodeID); home != nil && !home.leaving && !p.replicate(box, p.records[box.ID]) {
			return
		}
	}
	for i := range p.pointed {
		box := p.pointed[i].AtRecoveryPoint()
		if p.pointed[i].State != types.StateMigrating && !p.replicate(&box, p.points[box.ID].Replica) {
			return
		}
	}
}

// replicate plans the next copies of a paused sandbox's checkpoint, given its record. It reports whether more jobs fit.
func (p *copyPlan) replicate(box *types.Sandbox, r types.Replica) bool {
	home := p.node(box.NodeID)
	if box.Checkpoint == "" || home == nil || !home.ready || !p.isPortable(box) {
		return true
	}
	if p.records[box.ID].Returning {
		return true // the index names the old node until the recovery has finished
	}
	if point := box.RecoveryPoint.Exists(); point && r.Checkpoint != box.Checkpoint || !point && r.Generation != box.Generation {
		r = types.Replica{}
	}
	_, writing := p.writing[bucketLock(box.Checkpoint)] // if a deletion is in flight, upload again after it
	if p.limits.Bucket && !r.Bucket && !writing && !p.add(Job{kind: jobReplicate, box: *box, replica: r}) {
		return false
	}
	to := p.nextHolder(box, home, r)
	return to == nil || p.add(Job{kind: jobReplicate, Node: to.id, box: *box, replica: r})
}

// isPortable reports whether another node could run a sandbox. A replica is useless without the volumes.
func (p *copyPlan) isPortable(box *types.Sandbox) bool {
	return len(box.Volumes) == 0 || p.outliveNode(box)
}

// nextHolder returns the node for the next replica, or nil if there are enough or one is in flight. It prefers a node with a seed. One
// replica must be on a node that lasts, if there is one.
func (p *copyPlan) nextHolder(box *types.Sandbox, home *nodeView, r types.Replica) *nodeView {
	count, want := 1, p.limits.SnapshotReplicas
	if home.leaving || home.ephemeral() && !p.limits.Bucket {
		want = max(want, 2)
	}
	lasting := want == 1 || p.limits.Bucket
	for _, h := range r.Holders {
		if n := p.node(h); n != nil && n != home && !n.lost && !n.leaving && n.holds(box.Checkpoint) {
			count, lasting = count+1, lasting || p.lasts(n)
		}
	}
	if n := p.node(p.copying[box.ID]); count >= want && lasting || n != nil && n.ready {
		return nil
	}
	canHold := p.holderTest(box, home, r)
	suits := func(n *nodeView) bool {
		return canHold(n) && (!slices.Contains(r.Holders, n.id) || !n.holds(box.Checkpoint)) &&
			!p.skip((&Job{kind: jobReplicate, Node: n.id, box: *box, replica: r}).key())
	}
	choose := func(ok func(*nodeView) bool) *nodeView {
		seeded := func(n *nodeView) bool {
			return n.holds(box.Checkpoint) || n.holds(p.nodeSeeds[box.ID]) || n.holds(p.points[box.ID].Checkpoint)
		}
		return cmp.Or(p.best(func(n *nodeView) bool { return seeded(n) && ok(n) }), p.best(ok))
	}
	to := choose(func(n *nodeView) bool { return p.lasts(n) && suits(n) })
	if to == nil && count < want {
		to = choose(suits)
	}
	return to
}

// holderTest returns a function that reports whether a node could recover a paused sandbox.
func (p *copyPlan) holderTest(box *types.Sandbox, home *nodeView, r types.Replica) func(*nodeView) bool {
	made := r.MadeOn // the node may have changed since the pause
	if made == nil {
		made = restoreRequirements(box, home.compat)
	}
	bounds := p.constraints(box.TemplateID, box.Metadata)
	return func(n *nodeView) bool {
		return n.schedulable && n.id != box.NodeID && n.compat.CanRestore(made) && n.runs(box.Engine) && n.projects.Serves(box.Project) &&
			bounds.Allows(n.labels, n.taints)
	}
}

// restoreRequirements returns the requirements for restoring a sandbox that was paused on a node. Its files need the gVisor version that wrote them, or
// a newer one.
func restoreRequirements(box *types.Sandbox, on *types.Compatibility) *types.Compatibility {
	if on == nil || box.PausedKind != types.CheckpointFiles {
		return on.For(box).WithRules(box.Egress).WithMounts(box.Volumes)
	}
	return on.ForBoot().For(box).WithRules(box.Egress).WithMounts(box.Volumes)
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

// deletions plans the deletion of replicas and bucket objects that are not needed. During a restore it spares the replicas from before
// this process: their sandboxes may have been paused after the backup, on a node that is lost.
func (p *copyPlan) deletions() {
	for _, id := range p.stored {
		_, used := p.current[id]
		if _, writing := p.writing[bucketLock(id)]; used || writing || p.restoring || p.isBucketSeed(id) {
			continue
		}
		if to := p.best(func(*nodeView) bool { return true }); to != nil && !p.add(Job{kind: jobDeleteStored, Node: to.id, checkpoint: id}) {
			return
		}
	}
	for i := range p.nodes {
		n := &p.nodes[i]
		for id, since := range n.replicas {
			if p.isObsolete(n, id, since) && !p.add(Job{kind: jobDeleteReplica, Node: n.id, checkpoint: id}) {
				return
			}
		}
	}
}

// isObsolete reports whether a node should delete a replica now.
func (p *copyPlan) isObsolete(n *nodeView, checkpoint string, since time.Time) bool {
	_, used := p.current[checkpoint]
	return !used && n.ready && (p.now.Sub(since) >= replicaGrace || p.isSuperseded(n, checkpoint)) && (!p.restoring || since.After(n.firstSeen)) && !p.isNodeSeed(n, checkpoint)
}
