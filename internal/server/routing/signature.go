package routing

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Signed is a signed file URL.
type Signed = types.SignedURL

const (
	signaturePrefix = "v1_"
	// maxTried limits the sandboxes that are tried for one signature, newest first.
	maxTried = 20_000
	// maxGuessed limits the further pairs of a sandbox and a key that are tried, for tokens that this server does not remember issuing.
	maxGuessed = 40_000
	// maxFound limits the cached results.
	maxFound = 4096
	// maxSigned limits the bytes that are hashed for each sandbox.
	maxSigned = 8192
	// searchesPerSecond limits searches, because a wrong signature is tried against every sandbox.
	searchesPerSecond = 20
)

// signer identifies the token that produced a signature.
type signer struct {
	id     types.SandboxID
	holder types.Holder
}

// signatureCache caches which sandbox a signature belongs to.
type signatureCache struct {
	searches *rate.Limiter

	mu    sync.Mutex
	found map[[sha256.Size]byte]signer
}

func newSignatureCache() *signatureCache {
	return &signatureCache{searches: rate.NewLimiter(searchesPerSecond, searchesPerSecond), found: make(map[[sha256.Size]byte]signer)}
}

func (f *signatureCache) get(sum [sha256.Size]byte) (signer, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	by, ok := f.found[sum]
	return by, ok
}

func (f *signatureCache) put(sum [sha256.Size]byte, by signer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.found) >= maxFound {
		clear(f.found)
	}
	f.found[sum] = by
}

// SandboxBySignature finds the live sandbox whose token produced a signature, and the holder of that token. The guest agent checks whether
// the URL has expired. Errors: ErrInvalid for a malformed signature, ErrNotFound, also if the holder was revoked, and ErrExhausted if there
// are too many searches.
func (rt *Router) SandboxBySignature(ctx context.Context, s Signed) (types.SandboxID, types.Holder, error) {
	text, ok := strings.CutPrefix(s.Signature, signaturePrefix)
	raw, err := base64.RawStdEncoding.DecodeString(text)
	if !ok || err != nil || len(raw) != sha256.Size {
		return "", "", errdefs.Invalidf("signature %.60q: must be v1_ and 43 characters of base64", s.Signature)
	}
	if n := len(s.Path) + len(s.Operation) + len(s.User) + len(s.Expiration); n > maxSigned {
		return "", "", errdefs.Invalidf("the signed parts have %d bytes: the limit is %d", n, maxSigned)
	}
	by, err := rt.signerOf(ctx, signature{url: s, sum: [sha256.Size]byte(raw)})
	if err != nil {
		return "", "", err
	}
	if by.holder != "" && !rt.holders.Valid(by.holder) {
		return "", "", errdefs.NotFoundf("the API key or session that signed the URL was revoked")
	}
	return by.id, by.holder, nil
}

// signature is a signed URL with its decoded signature.
type signature struct {
	url Signed
	sum [sha256.Size]byte
}

// madeBy reports whether a holder's copy of an access token produced the signature.
func (s *signature) madeBy(token string, h types.Holder) bool {
	sum := s.url.Sum(types.BindToken(token, h))
	return subtle.ConstantTimeCompare(sum[:], s.sum[:]) == 1
}

// candidate is a sandbox that may have holders that this server does not remember.
type candidate struct {
	id      types.SandboxID
	project types.Project
	token   string
}

func (rt *Router) signerOf(ctx context.Context, s signature) (signer, error) {
	if by, ok := rt.signatures.get(s.sum); ok && (s.url.Of == "" || s.url.Of == by.id) {
		if box, live := rt.live(by.id); live && s.madeBy(rt.signingToken(&box), by.holder) {
			return by, nil
		}
	}
	boxes, missing := rt.allLive(ctx), errdefs.NotFoundf("the signature matches no running sandbox")
	switch of := s.url.Of; {
	case of != "":
		if _, err := rt.cluster.Locate(ctx, of); err != nil { // it may not be indexed yet after a restart
			return signer{}, err
		}
		missing = errdefs.NotFoundf("the signature does not match sandbox %s, or the sandbox is not running", of)
		box, live := rt.live(of)
		if !live {
			return signer{}, missing
		}
		boxes = slices.Values([]types.Sandbox{box})
	case !rt.signatures.searches.Allow():
		return signer{}, errdefs.Exhaustedf("too many unknown signatures; retry in a second")
	}
	by, ok := rt.search(ctx, &s, boxes)
	if !ok {
		return signer{}, missing
	}
	rt.signatures.put(s.sum, by)
	return by, nil
}

func (rt *Router) live(id types.SandboxID) (types.Sandbox, bool) {
	box, ok := rt.cluster.Lookup(id)
	return box, ok && !box.State.Ended()
}

func (rt *Router) signingToken(box *types.Sandbox) string {
	return types.AccessToken(rt.tokenSecret(box), box.ID)
}

// search tries each sandbox's unbound token and its remembered holders, and then guesses the holder.
func (rt *Router) search(ctx context.Context, s *signature, boxes iter.Seq[types.Sandbox]) (signer, bool) {
	var uncertain []candidate
	for box := range boxes {
		token, issued := rt.signingToken(&box), rt.issued.of(box.ID)
		for _, h := range append([]types.Holder{""}, issued...) {
			if s.madeBy(token, h) {
				return signer{box.ID, h}, true
			}
		}
		if rt.exchangesTokens(&box) && !types.VMID(box.ID).Valid() && (s.url.Of != "" || len(issued) == maxIssued || rt.mayPredate(&box, issued)) {
			uncertain = append(uncertain, candidate{id: box.ID, project: box.Project, token: token})
		}
	}
	return rt.guess(ctx, s, uncertain)
}

// clockSlack allows for the difference between the clocks of the server and a node.
const clockSlack = time.Minute

// mayPredate reports whether an earlier server may have issued tokens for the sandbox.
func (rt *Router) mayPredate(box *types.Sandbox, issued []types.Holder) bool {
	return len(issued) == 0 || box.StartedAt.Before(rt.cluster.Started.Add(clockSlack))
}

// guess tries the newest key of each candidate's project, then the next newest, and so on.
func (rt *Router) guess(ctx context.Context, s *signature, left []candidate) (signer, bool) {
	if len(left) == 0 {
		return signer{}, false
	}
	holdersOf := rt.holders.OfSandboxes(ctx)
	for rank, tried := 0, 0; len(left) > 0 && tried < maxGuessed && ctx.Err() == nil; rank++ {
		left = slices.DeleteFunc(left, func(c candidate) bool { return rank >= len(holdersOf(c.project)) })
		for _, c := range left {
			if h := holdersOf(c.project)[rank]; s.madeBy(c.token, h) {
				rt.issued.add(c.id, h)
				return signer{c.id, h}, true
			}
		}
		tried += len(left)
	}
	return signer{}, false
}

// allLive yields the VMs and then the secure sandboxes, newest first. It reads them in batches, so that no lock is held while hashing.
func (rt *Router) allLive(ctx context.Context) iter.Seq[types.Sandbox] {
	const batch = 128
	return func(yield func(types.Sandbox) bool) {
		boxes := rt.cluster.VMs.All()
		_, from := cluster.Bounds()
		for tried, more := 0, true; ; tried += batch {
			for _, box := range boxes {
				if !yield(box) {
					return
				}
			}
			if !more || tried >= maxTried || ctx.Err() != nil {
				return
			}
			boxes = make([]types.Sandbox, 0, batch)
			rt.cluster.Index.Scan(true, from, func(e *cluster.Entry) bool {
				from = e.Position()
				if b := &e.Sandbox; b.Secure && !b.State.Ended() {
					boxes = append(boxes, types.Sandbox{ID: b.ID, Project: b.Project, StartedAt: b.StartedAt, AgentToken: b.AgentToken})
				}
				return len(boxes) < batch
			})
			more = len(boxes) == batch
		}
	}
}
