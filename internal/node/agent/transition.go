package agent

import (
	"cmp"
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// transition is one change of a sandbox's state or settings.
type transition struct {
	// to is the new state, or empty if only settings change. within is the time limit of a transient state.
	to     types.SandboxState
	within time.Duration
	// event reports the change to the servers, with an optional message. earlier are reported before it.
	event, message string
	earlier        []journal.Change
	// durable syncs a change that has no event.
	durable bool
	// line is added to the sandbox's log. The default level is info.
	line, level string
	// at defaults to now.
	at time.Time
}

// apply makes a transition, and writes the result. r has the fields that the caller has changed. No other function changes the state or the
// generation of a sandbox that the node has.
//
// Preconditions: the caller holds in.op.
func (rg *registry) apply(ctx context.Context, in *instance, r journal.Record, t transition) (err error) {
	from, at := r.State, cmp.Or(t.at, now())
	if t.to != "" && t.to != from {
		r.Enter(t.to)
	}
	if t.within > 0 {
		r.Deadline = at.Add(t.within)
	}
	r.CreditFreeze(at)
	r.Generation++
	if t.line != "" {
		r.Append(journal.Line{Time: at, Level: cmp.Or(t.level, "info"), Message: t.line})
	}
	switch {
	case t.event != "":
		return rg.put(ctx, in, r, append(t.earlier, journal.Change{Type: t.event, Time: at, Message: t.message, Sandbox: r.Sandbox})...)
	case t.durable:
		return rg.putDurable(ctx, in, r)
	case t.to != types.StateResuming:
		return rg.put(ctx, in, r)
	case from == types.StatePausing:
		r, err = rg.journal.Rollback(ctx, r)
	default:
		r, err = rg.journal.Readmit(ctx, r)
	}
	if err == nil {
		in.set(&r)
	}
	return err
}
