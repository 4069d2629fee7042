package registry

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// A registry that rejects limitTries requests in a row without naming a delay is left alone for defaultLimit.
	limitTries   = 6
	defaultLimit = time.Minute
	// maxLimit is the longest Retry-After that is believed.
	maxLimit = 6 * time.Hour
)

// limitKey identifies the requests that share a rate limit. Docker Hub limits only the GETs of manifests.
type limitKey struct {
	registry, method, resource string
	login                      [sha256.Size]byte
}

// rateLimit is a registry's request to wait. After a final one, a pull fails instead of waiting.
type rateLimit struct {
	until time.Time
	final bool
	// refusals counts the delays since the last success.
	refusals int
	// turn has capacity 1. Requests that have waited hold it while they are sent, so that they do not all hit the limit again.
	turn chan struct{}
}

// rateLimits lets all pulls of a store obey a limit that one of them has met.
type rateLimits struct {
	mu    sync.Mutex
	byKey map[limitKey]rateLimit
}

func (l *rateLimits) get(k limitKey) rateLimit {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byKey[k]
}

// refused records a refusal. named means that the registry has specified the delay.
func (l *rateLimits) refused(k limitKey, delay time.Duration, named bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byKey == nil {
		l.byKey = map[limitKey]rateLimit{}
	}
	now := time.Now()
	maps.DeleteFunc(l.byKey, func(_ limitKey, old rateLimit) bool {
		return now.After(old.until) && (old.final || now.Sub(old.until) > defaultLimit)
	})
	limit, known := l.byKey[k]
	if !known {
		limit.turn = make(chan struct{}, 1)
	}
	if !now.Before(limit.until) { // otherwise the request was sent before the current delay began
		limit.refusals++
		if limit.final = !named && limit.refusals >= limitTries; limit.final {
			delay = defaultLimit
		}
		delay = max(delay, retryDelay(limit.refusals+1))
	}
	if until := now.Add(delay); until.After(limit.until) {
		limit.until = until
	}
	l.byKey[k] = limit
}

// passed records that the registry has accepted a request.
func (l *rateLimits) passed(k limitKey) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if limit, known := l.byKey[k]; known {
		limit.refusals = 0
		l.byKey[k] = limit
	}
}

// limitKey includes the project, so that one project's image cannot stop the pulls of another.
func (r *retrier) limitKey(req *http.Request) limitKey {
	login := fmt.Appendf(nil, "%q %q %q %v", r.spec.Project, r.spec.Username, r.spec.Password, r.spec.NoLogin)
	return limitKey{r.repository.RegistryStr(), req.Method, resourceOf(req), sha256.Sum256(login)}
}

// recordLimit reports whether a response requests a delay, and records it.
func (r *retrier) recordLimit(req *http.Request, resp *http.Response) bool {
	if resp == nil {
		return false
	}
	if !isTransient(resp, nil, true) {
		r.limits.passed(r.limitKey(req))
		return false
	}
	delay, named := retryAfter(resp.Header)
	if !named && resp.StatusCode != http.StatusTooManyRequests {
		return false
	}
	r.limits.refused(r.limitKey(req), delay, named)
	return true
}

// retryAfter reads Retry-After, which has seconds or a time on the registry's clock (RFC 9110, 10.2.3).
func retryAfter(h http.Header) (time.Duration, bool) {
	if seconds, err := strconv.ParseUint(h.Get("Retry-After"), 10, 32); err == nil {
		return min(time.Duration(seconds)*time.Second, maxLimit), true
	}
	now, err := http.ParseTime(h.Get("Date"))
	if err != nil {
		now = time.Now()
	}
	at, err := http.ParseTime(h.Get("Retry-After"))
	return min(max(at.Sub(now), 0), maxLimit), err == nil
}

// awaitLimit waits until a request may be sent. The caller calls release once it has recorded the response. If the wait would pass the
// deadline, awaitLimit fails the pull with ErrExhausted and a RetryAfter.
func (r *retrier) awaitLimit(req *http.Request, deadline time.Time) (release func(), err error) {
	ctx, key := req.Context(), r.limitKey(req)
	limit := r.limits.get(key)
	if !time.Now().Before(limit.until) {
		return func() {}, nil
	}
	r.reportLimit(limit, deadline)
	turn := limit.turn
	select {
	case turn <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	for ctx.Err() == nil {
		current := r.limits.get(key)
		if !time.Now().Before(current.until) {
			return func() { <-turn }, nil
		}
		if current.final || current.until.After(deadline) {
			r.reportLimit(current, deadline)
		}
		retry.Wait(ctx, time.Until(current.until))
	}
	<-turn
	return nil, context.Cause(ctx)
}

// reportLimit announces a wait, or fails the pull if it cannot wait.
func (r *retrier) reportLimit(limit rateLimit, deadline time.Time) {
	host, shown := r.repository.RegistryStr(), max(time.Second, time.Until(limit.until).Round(time.Second))
	if !limit.final && !limit.until.After(deadline) {
		r.spec.notify(fmt.Sprintf("registry %s limits the rate of pulls; waiting %v", host, shown))
		return
	}
	advice := "name a mirror in the setting registry-mirrors"
	if r.spec.Username == "" {
		advice = "log in with `cloister secret create NAME --registry " + host + " --username USER`, or " + advice
	}
	r.fail(errdefs.WithRetryAfter(shown, errdefs.Exhaustedf("registry %s limits the rate of pulls; retry in %v, or %s", host, shown, advice)))
}
