package agent

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/warmpool"
)

// newRecord returns the record of a sandbox that no request has yet. It may start from a checkpoint.
func (ps *pools) newRecord(k poolKey, from *checkpoint.Manifest) journal.Record {
	r := journal.Record{
		Sandbox: types.Sandbox{
			ID: types.NewSandboxID(ps.node), NodeID: ps.node, State: types.StateCreating, Generation: 1, Resources: k.Size,
			StartedAt: now(), GuestVersion: ps.cfg.GuestVersion, ImageDigest: k.Digest, Engine: k.Engine, Project: k.Owner,
		},
		Source: k.Checkpoint, Ancestors: from.AncestorsOfClone(),
	}
	if from.Secure && from.Kind == types.CheckpointMemory {
		r.TokenOf, r.KnownToken, r.Secure = from.SandboxID, from.AgentToken, true
	}
	return r
}

// admit writes a record if there is capacity, and returns its instance with op held. For a sandbox that is not warm, it evicts warm ones if
// that frees enough.
func (ps *pools) admit(ctx context.Context, r *journal.Record) (*instance, error) {
	if r.Warm && ps.Waiting() > 0 {
		return nil, errdefs.Exhaustedf("no capacity for warm sandboxes: other sandboxes are waiting for it")
	}
	owner := r.Project
	if r.Warm {
		owner = pressure.UnknownProject
	}
	if why := ps.disk.PressureOn(owner); why != "" {
		return nil, errdefs.Exhaustedf("node %s is not accepting new sandboxes: %s", ps.cfg.Name, why)
	}
	if err := ps.memory.CheckStart(pressure.Request{Project: owner}); err != nil {
		return nil, err
	}
	var in *instance
	try := func() error {
		got, earlier, err := ps.journal.Admit(ctx, *r)
		switch {
		case err != nil:
			return err
		case earlier:
			return errdefs.Conflictf("the idempotency key was already used for sandbox %s", got.ID)
		}
		in = newInstance(&got)
		in.tryLock(opCreate) // no other goroutine has it yet
		ps.add(in)
		return nil
	}
	if r.Warm {
		err := try()
		return in, err
	}
	err := ps.withCapacity(ctx, r.Resources, try)
	return in, err
}

// Allocate allocates resources for something other than a sandbox, such as a VM. It evicts warm sandboxes if necessary. Errors: ErrExhausted.
func (a *Agent) Allocate(ctx context.Context, what string, size types.Resources) error {
	defer a.wakeReporters()
	return a.pools.withCapacity(ctx, size, func() error { return a.journal.Allocate(ctx, what, size) })
}

// Adjust changes such an allocation without checking the capacity. Negative values free resources.
func (a *Agent) Adjust(ctx context.Context, by types.Resources) error {
	defer a.wakeReporters()
	return a.journal.Adjust(ctx, by)
}

// withCapacity calls try, and evicts warm sandboxes one at a time while it fails for lack of capacity.
func (ps *pools) withCapacity(ctx context.Context, request types.Resources, try func() error) error {
	return ps.WithCapacity(try, func() bool { return ps.evictOne(ctx, request, journal.Amount{}) })
}

// evictOne evicts one warm sandbox, which may still be starting. It reports false if evicting all of them would not free enough. kept
// is what the request may use of the room for interrupted sandboxes.
func (ps *pools) evictOne(ctx context.Context, request types.Resources, kept journal.Amount) bool {
	if ps.journal.Shortfall(request, kept) != "" {
		return false
	}
	if ps.journal.Totals().Warm.Sandboxes == 0 {
		return true // capacity was freed concurrently
	}
	if in := ps.TakeLeastRecent(); in != nil {
		ps.guests.abandon(ctx, in)
		return true
	}
	for _, in := range ps.instances() {
		if !in.record().Warm {
			continue
		}
		defer ps.guests.cpu.Prioritize(in.id, engine.GuestStopped)()
		in.interrupt(warmpool.ErrEvicted)
		if in.lock(ctx, opCleanup) != nil {
			return false
		}
		if r := in.record(); r.Warm {
			ps.forgetWarm(in)
			ps.guests.abandon(ctx, in)
		} else {
			ps.release(in) // a create has taken it in the meantime
		}
		return true
	}
	return retry.Wait(ctx, time.Millisecond) // the journal has a warm sandbox that is not registered yet
}
