package proxy

import (
	"context"
	"errors"
	"net/netip"
	"net/url"
	"strings"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// agentAuth replaces a client's credentials in a request to the guest agent. Only proxies and servers can verify clients' tokens, so a
// compromised node cannot obtain them. The agent's own token never leaves the cluster.
type agentAuth struct {
	// strip removes the X-Access-Token of the client.
	strip bool
	// token becomes X-Access-Token, and signature replaces that of a signed URL. Either may be empty.
	token, signature string
	// signer is the holder of the token that signed the URL, if the signature was verified for this exchange.
	signer types.Holder
}

// noToken replaces a token or a signature that the proxy has not verified. The agent rejects it.
const noToken = "-"

// agentAuthFor exchanges a request's credentials for the agent's. Invalid credentials become ones that the agent rejects.
func (rs *resolver) agentAuthFor(ctx context.Context, dest destination, client netip.Addr) (agentAuth, *failure) {
	r, v := dest.route, dest.credentials
	switch {
	case !types.IsPrivilegedPort(dest.port): // any other token or signature belongs to the application
		return agentAuth{strip: v.valid}, nil
	case r.Agent == "":
		return agentAuth{}, nil
	case v.valid:
		return agentAuth{strip: true, token: r.Agent}, nil
	case v.token != "":
		return agentAuth{strip: true, token: noToken}, nil
	case dest.port != GuestAgentPort:
		return agentAuth{strip: true}, nil
	}
	auth, fail := rs.agentSignatureFor(ctx, dest, client)
	auth.strip = true // a token may follow an empty one
	return auth, fail
}

// agentSignatureFor is agentAuthFor for a request to the agent that has no token.
func (rs *resolver) agentSignatureFor(ctx context.Context, dest destination, client netip.Addr) (agentAuth, *failure) {
	r, v := dest.route, dest.credentials
	switch {
	case v.signed.Signature == "" || rs.signatures == nil:
		return agentAuth{signature: noToken}, nil
	case dest.form == formSignature: // the signature already identified the sandbox
		return agentAuth{signature: v.signed.Sign(r.Agent)}, nil
	case !rs.throttle.allow(client):
		return agentAuth{}, tooManySignatures(dest.port)
	}
	signed := v.signed
	signed.Of = dest.id
	if holder, ok := rs.checked.get(checkedURL{signed, r.Access}); ok {
		return agentAuth{signature: signed.Sign(r.Agent), signer: holder}, nil
	}
	_, holder, err := rs.signatures.SandboxBySignature(ctx, signed)
	switch {
	case err == nil:
		rs.checked.add(checkedURL{signed, r.Access}, holder)
		return agentAuth{signature: signed.Sign(r.Agent), signer: holder}, nil
	case errors.Is(err, errdefs.ErrNotFound), errors.Is(err, errdefs.ErrInvalid):
		rs.throttle.missed(client)
		return agentAuth{signature: noToken}, nil
	}
	return agentAuth{}, unrouted(ctx, dest.target, err)
}

// maxChecked limits the number of cached signatures.
const maxChecked = 4096

// checkedURL is a signed URL, and the sandbox's access token at the time of its verification.
type checkedURL struct {
	url    types.SignedURL
	access types.TokenSum
}

// signatureCache caches verified signatures with their holders. Pages and media players request the same file repeatedly.
type signatureCache struct {
	mu  sync.Mutex
	all map[checkedURL]types.Holder
}

func (c *signatureCache) get(s checkedURL) (types.Holder, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h, ok := c.all[s]
	return h, ok
}

func (c *signatureCache) add(s checkedURL, h types.Holder) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.all == nil || len(c.all) >= maxChecked {
		c.all = make(map[checkedURL]types.Holder)
	}
	c.all[s] = h
}

// resigned returns the query with its signature replaced by the agent's.
func (p agentAuth) resigned(query string) string {
	if p.signature == "" || query == "" {
		return query
	}
	parts := strings.Split(query, "&")
	for i, part := range parts {
		escaped, _, _ := strings.Cut(part, "=")
		if name, err := url.QueryUnescape(escaped); err == nil && name == "signature" {
			parts[i] = "signature=" + url.QueryEscape(p.signature)
		}
	}
	return strings.Join(parts, "&")
}
