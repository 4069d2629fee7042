package migration

import (
	"github.com/cloister-dev/cloister/internal/core/types"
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
	lane    lane
	Node    types.NodeID
	box     types.Sandbox
	replica types.Replica
	// Template and Build are set for jobPrefetch.
	Template types.TemplateID
	Build    types.Build
	warm     bool
	project  string
	// checkpoint is set for jobDeleteReplica and jobDeleteStored.
	checkpoint string
	// copies is set for jobEvict. It has the number of nodes that should have each image, or -1 for all.
	copies map[string]int
	// tightCopies replaces copies on a node that is nearly full.
	tightCopies map[string]int
	// storable is set for jobEvict. It has the images that Node may move to the bucket.
	storable map[string]buildRef
}

// key identifies the job for deduplication and backoff.
func (j *Job) key() string {
	return string(j.kind) + "/" + string(j.Node) + "/" + string(j.box.ID) + j.box.RecoveryPoint.Checkpoint + string(j.replica.ID) + j.Build.ID + j.checkpoint
}
