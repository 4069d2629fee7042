package routing

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// holderChecker knows which keys may use sandboxes.
type holderChecker interface {
	Valid(h types.Holder) bool
	// OfSandboxes returns a function that lists the valid holders of a project's sandboxes.
	OfSandboxes(ctx context.Context) func(types.Project) []types.Holder
}

// Tokens are the tokens of a sandbox for one caller. An empty one is not required.
type Tokens struct{ Access, Traffic string }

// TokensFor returns a sandbox's tokens, bound to a holder so that proxies reject them once the holder is revoked. They are unbound while an
// older proxy is online, and so is an access token that the guest agent checks itself.
func (rt *Router) TokensFor(box types.Sandbox, h types.Holder) Tokens {
	t := Tokens{Access: rt.AccessToken(box), Traffic: rt.TrafficToken(box)}
	if h == "" || len(rt.OutdatedProxies(types.SecurityLevelHolders)) > 0 {
		return t
	}
	t.Traffic = types.BindToken(t.Traffic, h)
	if t.Access != "" && box.AgentToken != "" {
		t.Access = types.BindToken(t.Access, h)
		rt.issued.add(box.ID, h)
	}
	return t
}

// Revoked returns those of the holders that may no longer use their tokens. It never fails.
func (rt *Router) Revoked(_ context.Context, holders []types.Holder) ([]types.Holder, error) {
	return slices.DeleteFunc(slices.Clone(holders), rt.holders.Valid), nil
}

// maxIssued limits the holders that are remembered for one sandbox.
const maxIssued = 4

// issuedTokens remembers who last fetched each sandbox's access token. It only speeds up the search for a signature.
type issuedTokens struct {
	mu sync.Mutex
	to map[types.SandboxID][]types.Holder // newest first; the slices are immutable
}

func (it *issuedTokens) add(id types.SandboxID, h types.Holder) {
	it.mu.Lock()
	defer it.mu.Unlock()
	known := it.to[id]
	if slices.Contains(known, h) {
		return
	}
	if it.to == nil {
		it.to = make(map[types.SandboxID][]types.Holder)
	}
	it.to[id] = append([]types.Holder{h}, known[:min(len(known), maxIssued-1)]...)
}

func (it *issuedTokens) of(id types.SandboxID) []types.Holder {
	it.mu.Lock()
	defer it.mu.Unlock()
	return it.to[id]
}

// prune evicts the sandboxes that no longer exist.
func (it *issuedTokens) prune(exists func(types.SandboxID) bool) {
	it.mu.Lock()
	ids := slices.Collect(maps.Keys(it.to))
	it.mu.Unlock()
	ids = slices.DeleteFunc(ids, exists)
	it.mu.Lock()
	defer it.mu.Unlock()
	for _, id := range ids {
		delete(it.to, id)
	}
}
