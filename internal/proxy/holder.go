package proxy

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// recheckEvery is how long a server's verdict on a holder is used. Revocation must take effect within 5 seconds.
	recheckEvery = 2 * time.Second
	// checkTimeout limits the wait for a verdict, and unlistedTimeout that for a holder that is rejected without one.
	checkTimeout    = time.Second
	unlistedTimeout = 5 * time.Second
	// maxHolders limits the cached verdicts. At the limit, those of valid holders are evicted first.
	maxHolders = 1 << 16
)

// errRevoked is the cause with which the requests of a revoked holder are aborted.
var errRevoked = errors.New("the token was revoked")

// tokenHolders are the holders of a request's bound tokens. Either may be empty.
type tokenHolders struct {
	access, traffic types.Holder
	// series is the tokenSeries of the route, if the request has a valid token or a signature.
	series types.TokenSum
}

// verdict is what the proxy knows about a holder.
type verdict struct {
	revoked bool
	// asked is when a server was last queried. If it did not respond, unanswered is set and revoked is from an earlier query.
	asked      time.Time
	unanswered bool
	// answered is when a server last responded.
	answered time.Time
}

// standing is the proxy's decision about a holder.
type standing int

const (
	holderValid standing = iota
	holderRevoked
	// holderUnverified means that no server responds, and that the holder is either revoked or newer than the list of valid holders.
	holderUnverified
)

// holders rejects and aborts the requests whose tokens belong to a revoked key. While no server responds, it uses the last verdicts and
// the last list of valid holders, so that sandbox traffic survives a server outage.
type holders struct {
	server signatures // may be nil
	router router
	guests *guests
	every  time.Duration

	mu       sync.Mutex
	verdicts map[types.Holder]verdict
	// scheduled means that a recheck is pending or running, and again that a request has needed one since it began.
	scheduled, again bool
}

// admit rejects a request with a token whose holder has been revoked.
func (hs *holders) admit(ctx context.Context, t target, of tokenHolders) *failure {
	switch traffic, access := hs.check(ctx, of.traffic), hs.check(ctx, of.access); {
	case traffic == holderRevoked:
		return denied(t, revokedMessage)
	case access == holderRevoked:
		return tokenRevoked(t)
	case traffic == holderUnverified, access == holderUnverified:
		return &failure{status: http.StatusServiceUnavailable, cause: causeUnreachable, id: t.id, port: t.port, message: unverifiedMessage}
	}
	return nil
}

const revokedMessage = "The API key or session that fetched this token was revoked, has expired or has lost its permission: " +
	"connect to the sandbox again with a valid key"

const unverifiedMessage = "The proxy cannot reach a server to verify the API key or session that fetched this token. Try again in a moment."

func tokenRevoked(t target) *failure {
	return &failure{status: http.StatusUnauthorized, cause: causeDenied, id: t.id, port: t.port, message: revokedMessage}
}

// check returns a holder's standing. It queries a server if its verdict is stale.
func (hs *holders) check(ctx context.Context, h types.Holder) standing {
	if h == "" || hs.server == nil {
		return holderValid
	}
	hs.mu.Lock()
	v := hs.verdicts[h]
	hs.mu.Unlock()
	if v.unanswered || time.Since(v.asked) < hs.every { // recheck retries an unanswered query, so that requests do not wait for it
		if s := hs.standingOf(h, v); s != holderUnverified {
			return s
		}
	}
	timeout := checkTimeout
	if listed, _ := hs.server.Listed(h); !listed {
		timeout = unlistedTimeout
	}
	return hs.standingOf(h, hs.query(context.WithoutCancel(ctx), []types.Holder{h}, timeout)[h])
}

// standingOf interprets a verdict. If the last query was not answered, the list of valid holders overrides an older confirmation.
func (hs *holders) standingOf(h types.Holder, v verdict) standing {
	if v.revoked {
		return holderRevoked
	}
	if v.unanswered {
		if listed, at := hs.server.Listed(h); !listed && !v.answered.After(at) {
			return holderUnverified
		}
	}
	return holderValid
}

// query updates and returns the verdicts on some holders.
func (hs *holders) query(ctx context.Context, all []types.Holder, timeout time.Duration) map[types.Holder]verdict {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	asked := time.Now()
	found, err := hs.server.Revoked(ctx, all)
	answered, out := time.Now(), make(map[types.Holder]verdict, len(all))
	for _, h := range found {
		out[h] = verdict{revoked: true}
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.evictLocked()
	for _, h := range all {
		v := hs.verdicts[h]
		switch {
		case v.asked.After(asked): // a later query was faster
		case err != nil:
			v.asked, v.unanswered = asked, true
			hs.scheduleLocked()
		default:
			v = verdict{revoked: out[h].revoked, asked: asked, answered: answered}
		}
		hs.verdicts[h], out[h] = v, v
	}
	return out
}

func (hs *holders) evictLocked() {
	if len(hs.verdicts) < maxHolders {
		return
	}
	maps.DeleteFunc(hs.verdicts, func(_ types.Holder, v verdict) bool { return !v.revoked })
	if len(hs.verdicts) > maxHolders/2 {
		clear(hs.verdicts)
	}
}

// watch makes sure that a request that has just been registered as open is rechecked.
func (hs *holders) watch(of tokenHolders) {
	if of == (tokenHolders{}) || hs.server == nil {
		return
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.scheduleLocked()
}

func (hs *holders) scheduleLocked() {
	hs.again = true
	if !hs.scheduled {
		hs.scheduled = true
		time.AfterFunc(hs.every, hs.recheck)
	}
}

// recheck aborts the open requests with revoked or rotated tokens, and repeats unanswered queries. It reschedules itself while it has work.
func (hs *holders) recheck() {
	hs.mu.Lock()
	hs.again = false
	hs.mu.Unlock()
	due, open := hs.guests.openHolders()
	tokens := open && hs.cutRotated()
	hs.mu.Lock()
	for h, v := range hs.verdicts {
		if v.unanswered {
			due[h] = struct{}{}
		}
	}
	hs.mu.Unlock()
	if open && len(due) > 0 {
		rejected := make(map[types.Holder]bool)
		for h, v := range hs.query(context.Background(), slices.Collect(maps.Keys(due)), checkTimeout) {
			rejected[h] = hs.standingOf(h, v) != holderValid
		}
		hs.guests.cutHolders(rejected)
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.scheduled = false
	if open && (hs.again || tokens || len(due) > 0) {
		hs.scheduleLocked()
	}
}

// openHolders returns the holders of all open requests, and false once the proxy has been closed.
func (g *guests) openHolders() (map[types.Holder]struct{}, bool) {
	all := make(map[types.Holder]struct{})
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, gu := range g.byID {
		for _, of := range gu.open {
			all[of.access], all[of.traffic] = struct{}{}, struct{}{}
		}
	}
	delete(all, "")
	return all, !g.closed
}

// cutHolders aborts the open requests of the revoked holders.
func (g *guests) cutHolders(revoked map[types.Holder]bool) {
	var affected []openRequest
	g.mu.Lock()
	for _, gu := range g.byID {
		for r, of := range gu.open {
			if revoked[of.access] || revoked[of.traffic] {
				affected = append(affected, r)
			}
		}
	}
	g.mu.Unlock()
	for _, r := range affected {
		r.cut(errRevoked)
	}
}
