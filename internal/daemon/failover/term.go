package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// confirmInterval is how often the leader confirms its term with a quorum.
	confirmInterval = 250 * time.Millisecond
	// confirmedFor is how long after the start of a confirmation the leader accepts requests. It is less than the election timeout.
	confirmedFor = 750 * time.Millisecond
	// confirmTimeout ends a term that no quorum has confirmed.
	confirmTimeout = 3 * time.Second
	// buildTimeout limits the time to build a control plane.
	buildTimeout = time.Minute
	// drainReads and drainWrites are how long a step-down waits for the requests in flight. Many reads are streams. The SDKs
	// repeat no create that was cut off, but wait a minute for one that is held meanwhile.
	drainReads  = time.Second
	drainWrites = 30 * time.Second
)

// term is this server's period as the leader. Elector.mu guards its fields after end.
type term struct {
	store        *store.Term
	members, ssh *connQueue
	ctx          context.Context //nolint:containedctx // the lifetime of the term
	end          context.CancelCauseFunc

	// plane is nil until it is built.
	plane *Plane
	// confirmedAt is when the last successful confirmation started.
	confirmedAt time.Time
	// settled is set once the plane accepts clients. draining is set during a step-down.
	settled, draining bool
	// reads and writes count the requests in flight.
	reads, writes int
}

// serving reports whether the term accepts members and other servers.
func (t *term) serving() bool {
	return t.plane != nil && t.ctx.Err() == nil && time.Since(t.confirmedAt) < confirmedFor
}

// lead runs one term. It returns ErrDeposed after an ordinary end.
func (e *Elector) lead(ctx context.Context) (err error) {
	t := &term{members: newConnQueue(), ssh: newConnQueue(), confirmedAt: time.Now()}
	t.ctx, t.end = context.WithCancelCause(ctx)
	defer t.end(nil)
	t.store, err = e.cfg.Peer.Lead(ctx, e.cfg.Address(), func(why error) { t.end(errors.Join(store.ErrDeposed, why)) })
	if err != nil {
		return err
	}
	var loops sync.WaitGroup
	e.update(func() {
		if e.term = t; !t.store.Previous.Resigned { // the watch of the leader record may lag
			e.markFailover(t.store.Leader.Term)
		}
	})
	loops.Go(func() { e.confirm(t) })
	if err = e.build(t); err == nil {
		e.cfg.Log.InfoContext(ctx, "this server is now the leader", slog.String("term", t.store.Leader.Term.String()))
		loops.Go(func() {
			if err := t.plane.Run(t.ctx, t.members, t.ssh); t.ctx.Err() == nil {
				t.end(fmt.Errorf("run the control plane: %w", err))
			}
		})
		loops.Go(func() {
			t.plane.Settle(t.ctx)
			e.update(func() { t.settled = true })
		})
		e.serve(ctx, t)
		e.cfg.Log.InfoContext(ctx, "this server is no longer the leader", slog.Any("cause", context.Cause(t.ctx)))
	}
	t.end(err)
	e.update(func() { e.term = nil })
	_, _ = t.members.Close(), t.ssh.Close() // they cannot fail
	loops.Wait()
	return errors.Join(context.Cause(t.ctx), t.store.Close())
}

func (e *Elector) build(t *term) error {
	ctx, cancel := context.WithTimeout(t.ctx, buildTimeout)
	defer cancel()
	if err := t.store.Load(ctx); err != nil {
		return err
	}
	plane, err := e.cfg.Build(ctx, t.store)
	select {
	case <-e.stepDowns: // it was meant for an earlier term
	default:
	}
	e.update(func() { t.plane = plane })
	return err
}

// confirm confirms the term until it ends, and ends it if that fails for too long.
func (e *Elector) confirm(t *term) {
	for last := time.Now(); ; {
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.ctx, confirmTimeout)
		err := t.store.Confirm(ctx)
		cancel()
		switch {
		case err == nil:
			last = began
			e.update(func() { t.confirmedAt = began })
		case errors.Is(err, store.ErrDeposed), time.Since(last) > confirmTimeout:
			t.end(errors.Join(store.ErrDeposed, err))
		}
		if !retry.Wait(t.ctx, confirmInterval-time.Since(began)) || t.ctx.Err() != nil {
			return
		}
	}
}

// serve waits for the end of the term, or performs a step-down.
func (e *Elector) serve(ctx context.Context, t *term) {
	var next uint64
	select {
	case <-t.ctx.Done():
		return
	case next = <-e.stepDowns:
	}
	e.update(func() { t.draining = true })
	t.plane.EndStreams()
	e.drain(t, drainWrites, &t.writes)
	e.drain(t, drainReads, &t.reads)
	if err := errors.Join(t.plane.Flush(t.ctx), t.store.Resign(t.ctx)); err != nil {
		e.cfg.Log.WarnContext(ctx, "step-down was not orderly", slog.Any("err", err))
	}
	t.end(store.ErrDeposed)
	if err := e.transfer(ctx, next); err != nil {
		e.cfg.Log.WarnContext(ctx, "no other server took over", slog.Any("err", err))
	}
}

func (e *Elector) drain(t *term, timeout time.Duration, inFlight *int) {
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()
	e.await(ctx, func() bool { return *inFlight == 0 })
}
