package agent

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/shortage"
)

// registry holds the node's sandboxes and the dependencies that all components share.
type registry struct {
	// checkpointsChanged is called when a sandbox has gained or lost a checkpoint other than by a save. It must not block.
	checkpointsChanged func(*instance)

	cfg  Config
	node types.NodeID
	// machine has the host's resources before overcommit and reserve.
	machine types.Resources
	log     *slog.Logger
	metrics *metrics
	journal *journal.Journal
	images  images
	saves   checkpoints
	clock   *clock
	tasks   *taskGroup
	wake    chan struct{} // capacity 1; wakes the reconcile loop
	disk    *pressure.Disk
	memory  *pressure.Memory
	// shortage is nil if the engine cannot measure and freeze guests.
	shortage *shortage.Monitor
	// wakes are the paused sandboxes whose resume the next report requests.
	wakes atomic.Pointer[[]string]
	// listeners have capacity 1 and are signaled when there is something to report.
	listeners []chan struct{}
	// evacuation is an agentv1.Evacuation.
	evacuation atomic.Int32

	mu    sync.RWMutex
	all   map[types.SandboxID]*instance
	byKey map[string]*flight
	// Each instance in all is either current or past. Past instances have stopped, are sorted by stop time, and are removed lazily.
	current map[types.SandboxID]*instance
	past    []endedInstance
}

// get returns the instance with the ID.
func (rg *registry) get(id types.SandboxID) (*instance, bool) {
	rg.mu.RLock()
	defer rg.mu.RUnlock()
	in, ok := rg.all[id]
	return in, ok
}

// visible returns the instance with the ID, unless it is still being created.
func (rg *registry) visible(text string) (*instance, error) {
	id, err := types.ParseSandboxID(text)
	if err != nil {
		return nil, err
	}
	in, ok := rg.get(id)
	if !ok || in.record().State == types.StateCreating {
		return nil, errdefs.NotFoundf("sandbox %s is not on node %s", id, rg.node)
	}
	return in, nil
}

// instances returns all instances, unordered.
func (rg *registry) instances() []*instance {
	rg.mu.RLock()
	defer rg.mu.RUnlock()
	out := make([]*instance, 0, len(rg.all))
	for _, in := range rg.all {
		out = append(out, in)
	}
	return out
}

// add registers an instance.
func (rg *registry) add(in *instance) {
	rg.mu.Lock()
	defer rg.mu.Unlock()
	rg.all[in.id], rg.current[in.id] = in, in
}

// drop unregisters an instance.
func (rg *registry) drop(in *instance) {
	key := in.record().IdempotencyKey
	rg.mu.Lock()
	defer rg.mu.Unlock()
	delete(rg.all, in.id)
	delete(rg.current, in.id)
	if f, ok := rg.byKey[key]; ok && f.in == in {
		delete(rg.byKey, key)
	}
}

// put writes an instance's record to the journal, then to the instance. It deletes a recovery point that the record no longer has.
//
// Preconditions: the caller holds in.op.
func (rg *registry) put(ctx context.Context, in *instance, r journal.Record, changes ...journal.Change) error {
	old := in.record()
	rg.clock.stamp(&old, &r)
	undo := in.handOver(&r, changes)
	r, err := rg.journal.Put(ctx, r, changes...)
	if err != nil {
		undo()
		return err
	}
	in.set(&r)
	if !r.Owns(old.RecoveryPoint.Checkpoint) {
		rg.dropLater(old.RecoveryPoint.Checkpoint)
	}
	if old.RecoveryPoint.Checkpoint != r.RecoveryPoint.Checkpoint || old.State != r.State && (r.Gone() || old.State == types.StateMigrating) {
		rg.checkpointsChanged(in)
	}
	if rg.shortage != nil && old.State != types.StateRunning && r.State == types.StateRunning {
		rg.shortage.Started(in.id)
	}
	rg.wakeReconciler()
	if len(changes) > 0 {
		rg.wakeReporters()
	}
	return nil
}

// putDurable durably writes a change to the record that is not reported to servers.
//
// Preconditions: the caller holds in.op.
func (rg *registry) putDurable(ctx context.Context, in *instance, r journal.Record) error {
	r, err := rg.journal.PutDurable(ctx, r)
	if err == nil {
		in.set(&r)
	}
	return err
}

// wakeReporters triggers a report to the servers.
func (rg *registry) wakeReporters() {
	for _, c := range rg.listeners {
		signal(c)
	}
}

// wakeReconciler wakes the reconcile loop.
func (rg *registry) wakeReconciler() { signal(rg.wake) }

// release releases an instance's op.
func (rg *registry) release(in *instance) {
	in.unlock()
	rg.wakeReconciler()
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// now returns the current time in the form that records store.
func now() time.Time { return time.Now().UTC().Round(0) }

// has reports whether an instance is still registered.
func (rg *registry) has(in *instance) bool {
	known, ok := rg.get(in.id)
	return ok && known == in
}

// indexKey indexes a recovered or received sandbox by its idempotency key.
func (rg *registry) indexKey(in *instance) {
	key := in.record().IdempotencyKey
	if key == "" {
		return
	}
	done := make(chan struct{})
	close(done)
	rg.mu.Lock()
	defer rg.mu.Unlock()
	if rg.byKey[key] == nil {
		rg.byKey[key] = &flight{done: done, in: in}
	}
}

func (rg *registry) errForgotten(in *instance) error {
	return errdefs.NotFoundf("sandbox %s is no longer on node %s", in.id, rg.node)
}

// ownerOf returns the sandbox that is paused or migrating in a checkpoint, or has it as its recovery point, or nil.
func (rg *registry) ownerOf(id string) *instance {
	for _, in := range rg.instances() {
		if r := in.record(); r.Owns(id) {
			return in
		}
	}
	return nil
}

// retryLater schedules a retry in the reconcile loop if err is not nil.
func (rg *registry) retryLater(ctx context.Context, in *instance, err error) {
	if err == nil {
		return
	}
	at := in.recordFailure(now())
	level := slog.LevelWarn
	if at.Sub(now()) > 20*time.Second {
		level = slog.LevelError
	}
	rg.log.LogAttrs(ctx, level, "sandbox cleanup failed, retrying", slog.String("sandbox_id", string(in.id)),
		slog.Time("at", at), slog.Any("err", err))
	rg.wakeReconciler()
}
