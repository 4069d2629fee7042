package migration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// replicateEvery is the planning interval. maxCopies limits the concurrent jobs, except for spareSlots.
	replicateEvery = time.Second
	maxCopies      = 4
	// After a job has finished, the next plan waits planRest times the duration of the last one, and at least minPlanGap.
	minPlanGap, planRest = 20 * time.Millisecond, 10
	// copyBackoff is the delay before a failed job is retried.
	copyBackoff = 15 * time.Second
	// finishBackoff replaces copyBackoff for the last step of a recovery, which resumes wait for.
	finishBackoff = 2 * time.Second
	// joinedFor is how long a node counts as new.
	joinedFor = 10 * time.Minute
)

// Replication is the state of the replication loop.
type Replication struct {
	mu sync.Mutex
	// active and failed are jobs by key. failed has the time at which each job may run again.
	active map[string]struct{}
	failed map[string]time.Time
	// lanes is that of copyView. turns counts its changes.
	lanes map[lane]laneUse
	turns int
	// replicas are the checkpoints that nodes store for other nodes. joined is when each node first registered with this process.
	replicas map[types.NodeID]map[string]time.Time
	joined   map[types.NodeID]time.Time
	// writing and copying are those of copyView.
	writing map[string]struct{}
	copying map[types.SandboxID]types.NodeID
	// evacuations has the progress of each node that is leaving.
	evacuations map[types.NodeID]*nodev1.EvacuationProgress
	// finished has capacity 1. It is signaled when a job that an evacuation may wait for has succeeded.
	finished chan struct{}
	// yielded has the digests for copyView.yielded.
	yielded sync.Map
	// evicting serializes the evictions of each node. It is acquired before mu.
	evicting keylock.Set[types.NodeID]
}

func newCopies() *Replication {
	return &Replication{
		active: make(map[string]struct{}), failed: make(map[string]time.Time), lanes: make(map[lane]laneUse),
		writing: make(map[string]struct{}), copying: make(map[types.SandboxID]types.NodeID),
		replicas: make(map[types.NodeID]map[string]time.Time), joined: make(map[types.NodeID]time.Time), finished: make(chan struct{}, 1),
	}
}

// Registered records the replicas that a node listed at registration. Known replicas retain their age.
func (p *Replication) Registered(node types.NodeID, ids []string, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.joined[node]; !ok {
		p.joined[node] = now
	}
	kept := make(map[string]time.Time, len(ids))
	for _, id := range ids {
		kept[id] = now
		if since, ok := p.replicas[node][id]; ok {
			kept[id] = since
		}
	}
	p.replicas[node] = kept
}

func (p *Replication) add(node types.NodeID, checkpoint string, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.replicas[node] == nil {
		p.replicas[node] = make(map[string]time.Time)
	}
	p.replicas[node][checkpoint] = now
}

// inBucket returns the bucketLock of a job that uploads to or deletes from the bucket, or "" for any other job.
func (j *Job) inBucket() string {
	switch {
	case j.kind == jobDeleteStored:
		return bucketLock(j.checkpoint)
	case j.kind == jobReplicate && j.Node == "":
		return bucketLock(j.box.Checkpoint)
	}
	return ""
}

func (p *Replication) drop(node types.NodeID, checkpoint string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.replicas[node], checkpoint)
}

// Forget deletes the state of a removed node.
func (p *Replication) Forget(node types.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.replicas, node)
	delete(p.joined, node)
}

// begin marks a job as in flight. It returns false if it, or a conflicting bucket job, already is.
func (p *Replication) begin(j *Job) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	key, at := j.key(), j.inBucket()
	if _, ok := p.active[key]; ok {
		return false
	}
	if _, ok := p.writing[at]; ok {
		return false
	}
	p.active[key] = struct{}{}
	p.occupy(j.lane, 1)
	if at != "" {
		p.writing[at] = struct{}{}
	} else if j.kind == jobReplicate {
		p.copying[j.box.ID] = j.Node
	}
	return true
}

func (p *Replication) end(j *Job, err error, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	key := j.key()
	delete(p.active, key)
	p.occupy(j.lane, -1)
	delete(p.writing, j.inBucket())
	if p.copying[j.box.ID] == j.Node {
		delete(p.copying, j.box.ID)
	}
	maps.DeleteFunc(p.failed, func(_ string, until time.Time) bool { return !now.Before(until) })
	switch {
	case err == nil && j.kind != jobEvict: // a node can stay low on disk space
		if j.kind == jobReplicate || j.kind == jobPromotePoint || j.kind == jobRecover || j.kind == jobSavePoint {
			select {
			case p.finished <- struct{}{}:
			default:
			}
		}
	case j.kind == jobFinish:
		p.failed[key] = now.Add(finishBackoff)
	default:
		p.failed[key] = now.Add(copyBackoff)
	}
}

func (p *Replication) freeSlots() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maxCopies - len(p.active)
}

// runReplicas executes the jobs from planCopies until ctx is done, and then waits for them.
func (mg *Migrator) runReplicas(ctx context.Context) {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	tick := time.NewTicker(replicateEvery)
	defer tick.Stop()
	for rest := minPlanGap; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-mg.Replication.finished:
			retry.Wait(ctx, rest)
		}
		most := mg.Replication.freeSlots()
		if most <= -spareSlots {
			continue
		}
		startedAt := time.Now()
		view, err := mg.copyView(ctx, startedAt)
		if err != nil {
			mg.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "replication not planned", cluster.ErrAttr(err))
			continue
		}
		for _, j := range planCopies(view, most) {
			if mg.Replication.begin(&j) {
				jobs.Go(func() { mg.runJob(ctx, j) })
			}
		}
		mg.Replication.setEvacuations(planEvacuations(view))
		rest = min(replicateEvery, max(minPlanGap, planRest*time.Since(startedAt)))
	}
}

func (mg *Migrator) copyView(ctx context.Context, now time.Time) (*copyView, error) {
	v := mg.clusterView(now)
	var err error
	v.templates, err = mg.templates.Select(ctx, v.templateKeys()...)
	return v, err
}

// clusterView returns a view without templates.
func (mg *Migrator) clusterView(now time.Time) *copyView {
	v := &copyView{
		now: now, paused: mg.cluster.Index.Paused(), records: mg.cluster.Records.AllReplicas(), limits: mg.cluster.Limits,
		popular: mg.templates.Popular.Recent(now), lostAtHome: mg.cluster.Records.IsLostAtHome, restoring: mg.cluster.Restoring.Load(),
		pointed: mg.cluster.Index.WithRecoveryPoints(), points: mg.cluster.Points.All(), sandbox: mg.cluster.Index.Get, homeOf: mg.cluster.HomeOf,
		bucket: mg.cluster.Images.Listing(), outliveNode: mg.volumes.OutliveNode,
		alive: func(id types.SandboxID) bool {
			box, ok := mg.cluster.Index.Get(id)
			return ok && !box.Gone()
		},
	}
	p := mg.Replication
	p.mu.Lock()
	defer p.mu.Unlock()
	skip := make(map[string]struct{}, len(p.active)+len(p.failed))
	maps.Copy(skip, p.active)
	for key, until := range p.failed {
		if now.Before(until) {
			skip[key] = struct{}{}
		}
	}
	v.stored, v.writing, v.copying = mg.cluster.Records.StoredFor(mg.cluster.Started, now), maps.Clone(p.writing), maps.Clone(p.copying)
	v.lanes = maps.Clone(p.lanes)
	v.yielded = func(digest string) bool { _, ok := p.yielded.Load(digest); return ok }
	v.skip = func(key string) bool { _, ok := skip[key]; return ok }
	for _, n := range mg.cluster.Nodes.Summaries(now) {
		v.nodes = append(v.nodes, nodeView{
			id: n.ID, compat: n.Compat, ready: n.Ready, schedulable: n.Schedulable, lost: n.Lost, leaving: n.Leaving, lowDisk: n.LowDisk, has: n.Has, load: n.Load, labels: n.Labels, taints: n.Taints, engines: n.Engines, projects: n.Projects, reach: n.Reach,
			replicas: maps.Clone(p.replicas[n.ID]), joined: now.Sub(p.joined[n.ID]) < joinedFor, firstSeen: p.joined[n.ID],
		})
	}
	return v
}

func (mg *Migrator) runJob(ctx context.Context, j Job) {
	work, cancel := context.WithTimeout(ctx, cluster.CopyDeadline)
	defer cancel()
	var err error
	switch j.kind {
	case jobRecover:
		err = mg.recoverSandbox(work, j.replica, j.Node)
	case jobFinish:
		err = mg.finishRecovery(work, j.replica)
	case jobRevert:
		err = mg.revertRecovery(work, j.replica)
	case jobPromotePoint:
		err = mg.promotePoint(work, j.replica)
	case jobSavePoint:
		err = mg.publishPoint(work, j.replica)
	case jobDeletePoint:
		err = mg.deletePoint(work, j.replica)
	case jobDeleteRecord:
		err = mg.deleteReplicaRecord(work, j.replica)
	case jobReplicate:
		err = mg.copyPaused(work, j)
	case jobSyncImages:
		err = mg.syncImages(work)
	case jobEvict:
		_, err = mg.evictImages(work, j, 0)
	case jobPrefetch:
		err = mg.CopyBuild(work, j)
	case jobDeleteStored:
		err = mg.deleteFromBucket(work, j.Node, j.checkpoint)
	case jobDeleteReplica:
		err = mg.forgetReplica(work, j.Node, j.checkpoint)
	}
	mg.Replication.end(&j, err, time.Now())
	if err != nil && ctx.Err() == nil && !errors.Is(err, errdefs.ErrConflict) && !mg.isOvertaken(&j) {
		mg.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "replication job failed, retrying later", slog.String("op", string(j.kind)), cluster.NodeAttr(j.Node), cluster.ErrAttr(err))
	}
}

// isOvertaken reports whether a kill or a later save has deleted the checkpoint that a job replicates.
func (mg *Migrator) isOvertaken(j *Job) bool {
	if j.kind != jobReplicate {
		return false
	}
	box, ok := mg.cluster.Index.Get(j.box.ID)
	return !ok || box.State.Ended() || box.Checkpoint != j.box.Checkpoint && box.RecoveryPoint.Checkpoint != j.box.Checkpoint
}

// deleteReplicaRecord deletes the replica record of a sandbox that is no longer paused on its node.
func (mg *Migrator) deleteReplicaRecord(ctx context.Context, r types.Replica) error {
	release, ok := mg.cluster.Locks.Try(r.ID)
	if !ok {
		return nil
	}
	defer release()
	if box, ok := mg.cluster.Index.Get(r.ID); ok && !box.State.Ended() && box.Generation <= r.Generation {
		return nil // the record is still current
	} else if !ok && !mg.cluster.Nodes.HasReported(r.Home) {
		return nil // the node has not sent a full report yet
	}
	return mg.cluster.WithdrawReplicas(ctx, r.ID)
}

// copyPaused replicates a paused sandbox's checkpoint to a node or the bucket, and updates its replica record.
func (mg *Migrator) copyPaused(ctx context.Context, j Job) error {
	r := types.Replica{
		ID: j.box.ID, Home: j.box.NodeID, Generation: j.box.Generation, Checkpoint: j.box.Checkpoint, ImageDigest: j.box.ImageDigest,
		TemplateID: j.box.TemplateID, Holders: slices.Clone(j.replica.Holders), Bucket: j.replica.Bucket, Sealed: j.replica.Sealed, At: time.Now().UTC(),
		MadeOn: j.replica.MadeOn, Where: cluster.HardConstraints(j.box.Metadata), Engine: j.box.Engine, Project: j.box.Project.String(),
	}
	if r.MadeOn == nil { // record it now, because the node may change later
		r.MadeOn = admission.RestoreNeeds(&j.box, mg.cluster.Nodes.Compatibility(r.Home))
	}
	publish := mg.publishReplicas
	if j.box.RecoveryPoint.Exists() { // the job has the sandbox as if it were paused at that point
		r.Sandbox, publish = &j.box, mg.publishPoint
	}
	if j.Node == "" {
		agent, err := mg.cluster.Agent(r.Home)
		if err == nil {
			err = mg.cluster.PutStored(ctx, r.Checkpoint)
		}
		if err != nil {
			return err
		}
		req := &agentv1.StoreRequest{CheckpointId: r.Checkpoint, Keys: mg.cluster.CopyKeys(r.Checkpoint, r.ImageDigest)}
		if _, err := agent.Store(ctx, req); err != nil {
			return fmt.Errorf("node %s: store %s: %w", r.Home, r.Checkpoint, wire.FromNode(r.Home, err))
		}
		r.Bucket, r.Sealed = true, req.GetKeys()[r.ImageDigest] != nil
		return publish(ctx, r)
	}
	if len(mg.cluster.Images.Suppliers(r.ImageDigest)) > 0 { // the image of a deleted build arrives with the checkpoint
		if err := mg.cluster.Fetch(ctx, j.Node, &agentv1.FetchRequest{ImageDigest: r.ImageDigest, TemplateId: string(r.TemplateID), Project: j.payer()}); err != nil {
			return err
		}
	}
	err := mg.cluster.Fetch(ctx, j.Node, &agentv1.FetchRequest{
		CheckpointId: r.Checkpoint, Peers: []*agentv1.Peer{mg.cluster.Nodes.Peer(r.Home)}, Replica: true, Project: j.payer(),
	})
	if err != nil {
		return err
	}
	mg.Replication.add(j.Node, r.Checkpoint, time.Now())
	if !slices.Contains(r.Holders, j.Node) {
		r.Holders = append(r.Holders, j.Node)
	}
	return publish(ctx, r)
}

// CopyBuild fetches a build's image and checkpoint to a node.
func (mg *Migrator) CopyBuild(ctx context.Context, j Job) error {
	defer mg.templates.FreeIfDeleted(ctx, j.Template, j.Build)
	req := &agentv1.FetchRequest{ImageDigest: j.Build.ImageDigest, TemplateId: string(j.Template), Project: j.project}
	if j.warm && j.Build.Checkpoint == "" {
		req.Warm = wire.ResourcesToWire(cluster.OrElse(j.Build.Resources, mg.cluster.Limits.DefaultResources))
	}
	if err := mg.cluster.Fetch(ctx, j.Node, req); err != nil {
		return err
	}
	if j.Build.Checkpoint == "" {
		return nil
	}
	return mg.cluster.Fetch(ctx, j.Node, &agentv1.FetchRequest{CheckpointId: j.Build.ID, Project: j.project})
}

// forgetReplica deletes a replica from a node.
func (mg *Migrator) forgetReplica(ctx context.Context, node types.NodeID, checkpoint string) error {
	if _, err := cluster.Call(cluster.Confirmed(ctx), mg.cluster, node, cluster.AgentClient.Forget, &agentv1.ForgetRequest{Replica: checkpoint}); err != nil {
		return fmt.Errorf("node %s: drop replica %s: %w", node, checkpoint, err)
	}
	mg.Replication.drop(node, checkpoint)
	return nil
}

// deleteFromBucket has a node delete a checkpoint from the bucket.
func (mg *Migrator) deleteFromBucket(ctx context.Context, node types.NodeID, checkpoint string) error {
	ctx, cancel := context.WithTimeout(ctx, mg.cluster.Limits.CallDeadline)
	defer cancel()
	_, err := cluster.Send(ctx, mg.cluster, node, cluster.AgentClient.RemoveCheckpoint, &agentv1.RemoveCheckpointRequest{CheckpointId: checkpoint, Bucket: true})
	if err != nil {
		return fmt.Errorf("node %s: remove %s from the bucket: %w", node, checkpoint, err)
	}
	return mg.cluster.DeleteStored(ctx, checkpoint)
}
