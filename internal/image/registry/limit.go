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
	// A registry that rejects limitTries requests without naming a delay is left alone for defaultLimit.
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

func (l *rateLimits) set(k limitKey, limit rateLimit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byKey == nil {
		l.byKey = map[limitKey]rateLimit{}
	}
	maps.DeleteFunc(l.byKey, func(_ limitKey, old rateLimit) bool { return time.Now().After(old.until) })
	if limit.until.After(l.byKey[k].until) {
		l.byKey[k] = limit
	}
}

// limitKey includes the project, so that one project's image cannot stop the pulls of another.
func (r *retrier) limitKey(req *http.Request) limitKey {
	login := fmt.Appendf(nil, "%q %q %q %v", r.spec.Project, r.spec.Username, r.spec.Password, r.spec.NoLogin)
	return limitKey{r.repository.RegistryStr(), req.Method, resourceOf(req), sha256.Sum256(login)}
}

// recordLimit reports whether a response requests a delay, and records it.
func (r *retrier) recordLimit(req *http.Request, resp *http.Response, failures int) bool {
	if resp == nil {
		return false
	}
	delay, named := retryAfter(resp.Header)
	if !named && resp.StatusCode != http.StatusTooManyRequests {
		return false
	}
	final := !named && failures+1 >= limitTries
	if final {
		delay = defaultLimit
	}
	r.limits.set(r.limitKey(req), rateLimit{time.Now().Add(max(delay, retryDelay(failures+2))), final})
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

// awaitLimit waits until a request may be sent. If that is after the deadline, it fails the pull with ErrExhausted and a RetryAfter.
func (r *retrier) awaitLimit(req *http.Request, deadline time.Time) error {
	limit, host := r.limits.get(r.limitKey(req)), r.repository.RegistryStr()
	left := time.Until(limit.until)
	if left <= 0 {
		return nil
	}
	shown := max(time.Second, left.Round(time.Second))
	if limit.final || limit.until.After(deadline) {
		advice := "name a mirror in the setting registry-mirrors"
		if r.spec.Username == "" {
			advice = "log in with `cloister secret create NAME --registry " + host + " --username USER`, or " + advice
		}
		r.fail(errdefs.WithRetryAfter(shown, errdefs.Exhaustedf("registry %s limits the rate of pulls; retry in %v, or %s", host, shown, advice)))
	} else {
		r.spec.notify(fmt.Sprintf("registry %s limits the rate of pulls; waiting %v", host, shown))
	}
	retry.Wait(req.Context(), left)
	return context.Cause(req.Context())
}
