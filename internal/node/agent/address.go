package agent

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// address assigns an unused overlay address to a sandbox that joins a network. The address of a stopped sandbox stays reserved until a
// server acknowledges the stop, because peers could otherwise mistake the new sandbox for the old one.
func (cr *creator) address(o *createSpec) error {
	if o.metadata[types.KeyNetwork] == "" {
		return nil
	}
	acknowledged := cr.journal.Totals().Acknowledged
	used := make(map[string]struct{})
	for _, in := range cr.instances() {
		if a := in.address(acknowledged); a != "" {
			used[a] = struct{}{}
		}
	}
	a, err := cr.guests.network.Address(used)
	if err != nil {
		return err
	}
	o.address = a.String()
	return nil
}

// address returns the sandbox's overlay address, or "" if the sandbox has stopped for good and the server has acknowledged that.
func (in *instance) address(acknowledged int64) string {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.rec.State.Ended() && !in.rec.Recoverable() && in.rec.Last.Sequence <= acknowledged {
		return ""
	}
	return in.rec.Address
}

// aliases reports whether a sandbox's guest gets its overlay address on eth0.
func (gs *guests) aliases(r *journal.Record) bool {
	_, ok := gs.engine.(engine.Addresser)
	return ok && r.Address != ""
}

// aliasWarm gives a warm guest the overlay address of the sandbox that has claimed it.
//
// Preconditions: the caller holds in.op.
func (gs *guests) aliasWarm(ctx context.Context, in *instance, r *journal.Record) error {
	e, ok := gs.engine.(engine.Addresser)
	if !ok || !r.Network.Aliased {
		return nil
	}
	in.dropGuest() // it leads to the previous address
	policy := policyOf(r)
	if err := e.SetAddress(ctx, in.id, policy.Member.Address); err != nil {
		return err
	}
	return gs.network.SetPolicy(ctx, in.id, policy)
}
