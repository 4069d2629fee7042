package admission

import (
	"context"
	"errors"
	"maps"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

// Ticket holds the quota and the node capacity of one attempt. The attempt takes what the queue has not reserved for it. Whatever it does
// not use is released when it returns.
type Ticket struct {
	Capacity *cluster.Reservation
	// Queued means that the request has been through the queue, so what it has read before may be outdated.
	Queued bool

	cluster *cluster.Cluster
	quota   *quota.Reservation
}

func (c *Controller) newTicket() *Ticket {
	return &Ticket{cluster: c.cluster, Capacity: c.cluster.Nodes.NewReservation()}
}

func (t *Ticket) run(attempt Attempt) (types.Sandbox, error) {
	defer t.Release()
	return attempt(t)
}

// Release returns the quota and the capacity. The ticket can take both again.
func (t *Ticket) Release() {
	t.Capacity.Release(nil)
	if t.quota != nil {
		t.quota.Cancel()
		t.quota = nil
	}
}

// TakeQuota reserves quota unless the ticket has it. Errors: ErrExhausted with CodeQuota or CodeTooFast, ErrUnavailable.
func (t *Ticket) TakeQuota(ctx context.Context, r quota.Request) (err error) {
	if t.quota != nil {
		return nil
	}
	if err = t.cluster.AwaitUsage(ctx, r.Project, r.User); err == nil {
		t.quota, err = t.cluster.Quotas.Take(ctx, r)
	}
	return err
}

// Finish ends the reservation of TakeQuota with the result of the start. A sandbox that has started must be in the index.
func (t *Ticket) Finish(id types.SandboxID, err error) {
	switch {
	case err == nil:
		t.quota.Commit(id)
	case mayRun(err, t.quota.ForExisting()):
		t.quota.CancelLater()
	default:
		t.quota.Cancel()
	}
	t.quota = nil
}

// mayRun reports whether a sandbox may be running despite err. A node's explicit error rules that out for a new sandbox. For an existing
// one, ErrUnavailable also counts, which is safe because a retry does not use its quota twice.
func mayRun(err error, existing bool) bool {
	if errors.Is(err, cluster.ErrNotSent) || errors.Is(err, cluster.ErrNotCreated) {
		return false
	}
	_, responded := wire.CodeOf(err)
	return !responded || errors.Is(err, errdefs.ErrOutcomeUnknown) || existing && errors.Is(err, errdefs.ErrUnavailable)
}

// Force moves the ticket's capacity to a node, whether or not the sandbox fits there.
func (t *Ticket) Force(node types.NodeID, size types.Resources) {
	t.Capacity.Release(nil)
	t.Capacity = t.cluster.Nodes.Reserve(node, size, true)
}

// TryNodes reserves capacity on one candidate after another and calls send, while that returns an error with next set. The candidates are
// only a sample, so if all of them are full, it continues with the other nodes.
func (t *Ticket) TryNodes(needs scheduler.Request, candidates []types.NodeID, send func() (next bool, err error)) error {
	except := map[types.NodeID]bool{}
	maps.Copy(except, needs.Except)
	needs.Except = except
	var last error
	for {
		for _, node := range candidates {
			if !t.Capacity.Take(node, needs) {
				continue
			}
			next, err := send()
			if err == nil || !next {
				return err
			}
			last, except[node] = err, true
		}
		if last != nil && !errors.Is(last, errdefs.ErrExhausted) {
			return last
		}
		d := t.Capacity.Place(needs)
		if candidates = d.Candidates; len(candidates) > 0 {
			continue
		}
		if last == nil {
			last = cluster.PlacementError(d)
		}
		return cluster.Unmet("", &needs, &d, last)
	}
}

// WithQuota reserves the quota to run an existing sandbox with a size, and calls start, which must index the sandbox. The sandbox counts
// once, even if a ticket has reserved quota for it too. Errors: those of start and of TakeQuota.
func (c *Controller) WithQuota(ctx context.Context, box *types.Sandbox, size types.Resources, start func() (types.Sandbox, error)) (types.Sandbox, error) {
	t := c.newTicket()
	if err := t.TakeQuota(ctx, quotaOf(box, size)); err != nil {
		return types.Sandbox{}, err
	}
	started, err := start()
	t.Finish(started.ID, err)
	return started, err
}

func quotaOf(box *types.Sandbox, size types.Resources) quota.Request {
	return quota.Request{Project: box.Project, User: box.Metadata[types.KeyUser], Size: size, Sandbox: box.ID}
}
