package proxy

import (
	"context"
	"errors"
	"net/http"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// retryInterval is how long a request that a node rejected waits for a route change before it retries the same node.
const retryInterval = 250 * time.Millisecond

// retry decides whether and where to resend a request that failed with u, and waits until the sandbox runs. An unsent request is always
// retried while its sandbox is in transition. A request that may have been sent is retried only if it is resendable. Without a retry, it
// returns the failure to report, or nil to leave that to diagnose.
func (f *forwarder) retry(ctx context.Context, dest destination, u failedAttempt, resendable bool) (destination, bool, *failure) {
	if u.cut != nil || u.clientLeft || !dest.until.IsZero() && !time.Now().Before(dest.until) {
		return dest, false, nil
	}
	var dial *dialError
	unsent := errors.As(u.err, &dial)
	refused := unsent && errors.Is(u.err, errdefs.ErrConflict)
	switch {
	case unsent && awaitsNode(dest.target, u.err):
		return f.awaitNode(ctx, dest)
	case unsent && !refused && !errors.Is(u.err, errdefs.ErrNotFound):
		return dest, false, nil
	case !unsent && !resendable:
		return dest, false, nil
	}
	if dest.until.IsZero() {
		dest.until = time.Now().Add(f.waits.timeout)
	}
	route, known := f.awaitChange(ctx, dest, min(routeWait(u, unsent, refused), time.Until(dest.until)))
	switch {
	case !known && ctx.Err() == nil && errors.Is(u.err, errdefs.ErrSaving):
		dest.until = time.Time{} // a request on an open connection waits as long
		return dest, true, nil
	case !known && refused && ctx.Err() == nil && !time.Now().Before(dest.until):
		return dest, false, overdue(dest.target, types.Route{State: types.StatePausing}, u.err)
	case !known && refused && ctx.Err() == nil:
		return dest, true, nil // the node knew before the router, or the transition was canceled
	case !known, !unsent && (!awaited(route) && route.State != types.StateRunning || pausedManually(route) && time.Since(dest.arrived) >= f.maxResumeAge):
		return dest, false, nil
	}
	next := dest
	next.route = route
	next, fail := f.waits.serving(ctx, next)
	if fail != nil && (fail.cause == causeNotRunning || fail.cause == causeDenied) && !unsent {
		return dest, false, nil // the request was aborted; diagnose finds the cause
	}
	return next, fail == nil, fail
}

// awaitsNode reports whether a request waits after a dial error, because the node's daemon may be restarting. The SDKs repeat no request to
// the agent.
func awaitsNode(t target, err error) bool {
	return t.port == GuestAgentPort && !errors.Is(err, errdefs.ErrConflict) && !errors.Is(err, errdefs.ErrNotFound) && !errors.Is(err, syscall.ECONNREFUSED)
}

// awaitNode is retry for a request whose node is unreachable. It waits twice as long as for a resume, which by default outlasts
// types.MaxRestart.
func (f *forwarder) awaitNode(ctx context.Context, dest destination) (destination, bool, *failure) {
	if dest.until.IsZero() {
		dest.until = time.Now().Add(2 * f.waits.timeout)
	}
	pause := time.After(retryInterval) // a router without a server fails at once
	route, changed := f.awaitChange(ctx, dest, retryInterval)
	if !changed {
		<-pause
		return dest, ctx.Err() == nil, nil
	}
	dest.route = route
	dest, fail := f.waits.serving(ctx, dest)
	return dest, fail == nil, fail
}

// maxResumeAge is the age up to which a request aborted by a manual pause is treated as having arrived after the pause, and so resumes the
// sandbox. An older request, such as a long poll, fails instead. Retrying it would immediately undo the pause.
const maxResumeAge = time.Second

// pausedManually reports whether a caller or a policy, rather than the timeout or maintenance, paused the sandbox.
func pausedManually(r types.Route) bool {
	return (r.State == types.StatePausing || r.State == types.StatePaused) && r.Cause.Deliberate()
}

// routeWait returns how long to wait for a route change after a request failed with u. A connection that the node did not close implies
// nothing about the sandbox, so it gets no wait.
func routeWait(u failedAttempt, unsent, refused bool) time.Duration {
	switch {
	case refused:
		return retryInterval
	case unsent, errors.Is(u.err, errSandboxEnded), errors.Is(u.broken, errSandboxEnded):
		return stopReasonWait
	}
	return 0
}

// awaitChange waits up to timeout for the sandbox's route to differ from the one that the request used.
func (f *forwarder) awaitChange(ctx context.Context, dest destination, timeout time.Duration) (types.Route, bool) {
	if timeout <= 0 {
		route, err := f.router.Route(ctx, dest.id)
		return route, err == nil && route.Differs(dest.route)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	route, err := f.router.Await(ctx, dest.id, dest.route)
	return route, err == nil
}

// resendable reports whether a request can safely be sent again. None of its body may have been consumed, and it must be idempotent or
// unsent.
func resendable(method string, written, bodyBegun bool) bool {
	if bodyBegun {
		return false
	}
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return !written
}
