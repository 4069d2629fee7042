package routing

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/iam/holders"
)

// holderChecker knows which keys may use sandboxes.
type holderChecker interface {
	Valid(h types.Holder) bool
	// List returns all valid holders, in a stable order.
	List(ctx context.Context) []holders.OfKey
	// OfSandboxes returns a function that lists the valid holders of a project's sandboxes.
	OfSandboxes(ctx context.Context) func(types.Project) []types.Holder
}

// Tokens are the tokens of a sandbox for one caller. An empty one is not required.
type Tokens struct{ Access, Traffic string }

// TokensFor returns a sandbox's tokens, bound to a holder so that proxies reject them once the holder is revoked. An access token that
// the guest agent checks itself is unbound.
func (rt *Router) TokensFor(box types.Sandbox, h types.Holder) Tokens {
	t := Tokens{Access: rt.AccessToken(box), Traffic: rt.TrafficToken(box)}
	if h == "" {
		return t
	}
	t.Traffic = types.BindToken(t.Traffic, h)
	if t.Access != "" && rt.exchangesTokens(&box) {
		t.Access = types.BindToken(t.Access, h)
		rt.issued.add(box.ID, h)
	}
	return t
}

// Revoked returns those of the holders that may no longer use their tokens. It never fails.
func (rt *Router) Revoked(_ context.Context, all []types.Holder) ([]types.Holder, error) {
	return slices.DeleteFunc(slices.Clone(all), rt.holders.Valid), nil
}

// Listed reports whether a holder is valid now.
func (rt *Router) Listed(h types.Holder) (listed bool, at time.Time) {
	at = time.Now()
	return rt.holders.Valid(h), at
}

// listHolders returns the valid holders, or only their digest if it equals known.
func (rt *Router) listHolders(ctx context.Context, known []byte) *proxyv1.ListHoldersResponse {
	all, digest := rt.holders.List(ctx), sha256.New()
	for _, of := range all {
		_, _ = fmt.Fprintln(digest, of.KeyID, of.ExpiresAt.Unix(), of.All, of.Scopes) // a hash never fails
	}
	resp := &proxyv1.ListHoldersResponse{Digest: digest.Sum(nil)}
	if slices.Equal(resp.GetDigest(), known) {
		return resp
	}
	for _, of := range all {
		resp.Keys = append(resp.Keys, &proxyv1.KeyHolders{KeyId: of.KeyID, ExpiresAt: wire.TimeToWire(of.ExpiresAt), All: of.All, Scopes: of.Scopes})
	}
	return resp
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
