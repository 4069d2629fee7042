package proxy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/flight"
)

// waits holds requests until their sandbox runs.
type waits struct {
	router router
	guests *guests
	// sync and signatures may be nil.
	sync       func(context.Context)
	signatures signatures
	timeout    time.Duration
	metrics    *metrics
	waking     flight.Group[types.SandboxID, types.Route]
}

// errWaited means that a request's wait for its sandbox has timed out.
var errWaited = errors.New("timed out waiting for the sandbox to run")

// serving waits until the sandbox runs and returns dest with the current route. It resumes a paused sandbox that has auto-resume enabled.
// dest.until limits the request's total wait.
func (w *waits) serving(ctx context.Context, dest destination) (destination, *failure) {
	if w.sync != nil && (dest.route.State != types.StateRunning || dest.route.Frozen()) {
		w.sync(ctx) // the client may just have resumed it
		route, err := w.router.Route(ctx, dest.id)
		if err != nil {
			return dest, unrouted(ctx, dest.target, err)
		}
		dest.route = route
	}
	return w.await(ctx, dest)
}

// await is serving for a route that is at least as new as the request.
func (w *waits) await(ctx context.Context, dest destination) (destination, *failure) {
	if dest.isFollowUp() {
		return dest, notFollowing(dest.target, dest.route)
	}
	if !awaited(dest.route) {
		return dest, notServing(dest.target, dest.route)
	}
	if dest.until.IsZero() {
		dest.until = time.Now().Add(w.limit(dest))
	}
	ctx, end, fail := w.begin(ctx, dest)
	if fail != nil {
		return dest, fail
	}
	defer end()
	for rejected := 0; awaited(dest.route); {
		wake := needsWake(dest)
		if wake {
			if fail := w.mayWake(ctx, dest); fail != nil {
				return dest, fail
			}
		}
		route, err := w.next(ctx, dest.route, wake)
		if why, ok := errors.AsType[*resumeRejectedError](err); ok {
			if rejected++; rejected == maxRejectedResumes {
				return dest, notResumed(dest.target, why)
			}
		} else if err != nil {
			return dest, w.unserved(ctx, dest, err)
		}
		dest.route = route
	}
	return dest, notServing(dest.target, dest.route)
}

// limit returns how long a request waits. One for the agent waits longer for maintenance, because the SDKs do not repeat it.
func (w *waits) limit(dest destination) time.Duration {
	if dest.port == GuestAgentPort && dest.route.Interrupted {
		return 2 * w.timeout
	}
	return w.timeout
}

// enter registers a request as open and returns its sandbox's connection pools.
//
// To pause a sandbox, the server first makes proxies hold new requests and then collects the open ones. A request therefore checks the
// route again after registering: either it sees the hold, or it is included in the report.
func (f *forwarder) enter(ctx context.Context, dest destination, r openRequest) (destination, conns, *failure) {
	for {
		c, fail := f.guests.join(dest, r)
		if fail != nil {
			return dest, conns{}, fail
		}
		route, err := f.router.Route(ctx, dest.id)
		if err != nil || !awaited(route) {
			f.holders.watch(dest.holders)
			return dest, c, nil // for any other state, the node's response decides
		}
		f.guests.leave(dest.id, r)
		dest.route = route
		if dest, fail = f.waits.serving(ctx, dest); fail != nil {
			return dest, conns{}, fail
		}
	}
}

// awaited reports whether a sandbox will run, either on its own or after an auto-resume.
func awaited(r types.Route) bool {
	o := r.Outlook()
	return o == types.OutlookChanging || o == types.OutlookInterrupted || o == types.OutlookPaused && r.AutoResume
}

// needsWake reports whether a request resumes a sandbox, instead of waiting for it.
func needsWake(dest destination) bool {
	r := dest.route
	return r.State == types.StatePaused && r.AutoResume && (r.Outlook() != types.OutlookInterrupted || !dest.isHealthCheck())
}

func (t *target) isHealthCheck() bool { return t.port == GuestAgentPort && t.path == "/health" }

// maxRejectedResumes is how often a request tries to resume a sandbox. One conflict may come from a concurrent operation.
const maxRejectedResumes = 3

// resumeRejectedError is why a sandbox is still paused after an attempt to resume it.
type resumeRejectedError struct{ error }

// next waits for the sandbox's next state, resuming it if wake is set. With a resumeRejectedError, it also returns the sandbox's new
// route.
func (w *waits) next(ctx context.Context, seen types.Route, wake bool) (types.Route, error) {
	if !wake {
		return w.router.Await(ctx, seen.ID, seen)
	}
	route, err := w.wake(ctx, seen.ID)
	if errors.Is(err, errdefs.ErrUnavailable) && seen.Outlook() == types.OutlookInterrupted { // its host is rebooting
		return w.router.Await(ctx, seen.ID, seen)
	}
	if errors.Is(err, errdefs.ErrConflict) || err == nil && route.State == types.StatePaused { // rejected permanently, or in transition
		seen.AutoResume = false
		now, lookupErr := w.router.Route(ctx, seen.ID)
		if lookupErr == nil && err != nil && (now.State == types.StatePaused || now.State == types.StateResuming) { // the route may lag
			return now, &resumeRejectedError{err}
		}
		if lookupErr == nil && now.Differs(seen) {
			return now, nil
		}
		return seen, nil
	}
	return route, err
}

// waitingRequest is an openRequest that is waiting for its sandbox.
type waitingRequest struct{ cancel context.CancelCauseFunc }

func (a *waitingRequest) cut(why error) { a.cancel(why) }

// begin registers a waiting request with its sandbox. The returned context is canceled when the wait must stop.
func (w *waits) begin(ctx context.Context, dest destination) (context.Context, func(), *failure) {
	ctx, stop := context.WithDeadlineCause(ctx, dest.until, errWaited)
	ctx, cancel := context.WithCancelCause(ctx)
	a := &waitingRequest{cancel: cancel}
	if _, fail := w.guests.join(dest, a); fail != nil {
		cancel(nil)
		stop()
		return nil, nil, fail
	}
	w.metrics.waiting.Inc()
	return ctx, func() {
		w.metrics.waiting.Dec()
		w.guests.leave(dest.id, a)
		cancel(nil)
		stop()
	}, nil
}

// unserved returns the failure for a wait that did not result in a running sandbox.
func (w *waits) unserved(ctx context.Context, dest destination, err error) *failure {
	t := dest.target
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, errShutdown):
		return shuttingDown(t, err)
	case errors.Is(cause, errSandboxEnded):
		route, err := w.router.Route(context.WithoutCancel(ctx), t.id)
		if err != nil {
			return unrouted(ctx, t, err)
		}
		if errors.Is(cause, errNodeDown) && !route.State.Ended() && route.State != types.StatePaused {
			route = lostWithNode()
		}
		if fail := notServing(t, route); fail != nil {
			return fail
		}
		return unreachable(t, cause)
	case errors.Is(cause, errWaited):
		return overdue(t, dest.route, cause)
	case cause != nil:
		return clientGone(t, err)
	case errors.Is(err, errdefs.ErrExhausted):
		return noCapacity(t, err)
	}
	return unrouted(ctx, t, err)
}

// wake resumes a sandbox, or joins a resume in flight. The resume continues while any request waits for it.
func (w *waits) wake(ctx context.Context, id types.SandboxID) (types.Route, error) {
	route, _, err := w.waking.Do(ctx, id, func(ctx context.Context) (types.Route, error) {
		ctx, cancel := context.WithTimeout(ctx, w.timeout)
		defer cancel()
		if route, err := w.router.Route(ctx, id); err == nil && route.State == types.StateRunning {
			return route, nil // a resume has finished since the caller's lookup
		}
		route, err := w.router.Wake(ctx, id)
		w.metrics.woken(err)
		return route, err
	})
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("wake sandbox %s: %w", id, err)
	}
	return route, err
}
