package proxy

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// headerTraffic carries the token for non-public ports. Guests never see it.
	headerTraffic = "E2b-Traffic-Access-Token"
	// headerAccess carries the access token for the guest agent.
	headerAccess = "X-Access-Token"
)

// admit rejects a request to a non-public port unless it has the traffic token, whose holder it returns. The agent authenticates its own port.
func admit(t target, r types.Route, f fields) (types.Holder, *failure) {
	if t.port == GuestAgentPort || r.Traffic == "" {
		return "", nil
	}
	token := f.Get(headerTraffic)
	holder, valid := r.Traffic.Verify(token)
	switch {
	case token == "":
		return "", denied(t, "The sandbox's ports are closed to the public: send its traffic access token as "+headerTraffic)
	case !valid:
		return "", denied(t, "The value of "+headerTraffic+" is not the traffic access token of this sandbox")
	}
	return holder, nil
}

// credentials are what a request presents for the guest agent. The proxy checks them to resume a sandbox or to exchange tokens. Otherwise
// the agent authorizes the request.
type credentials struct {
	token string
	// valid means that token is an access token of the sandbox, and holder is who it is bound to.
	valid  bool
	holder types.Holder
	signed types.SignedURL
}

// credentialsOf extracts a request's credentials. It returns none if the route has no access token to check.
func credentialsOf(t target, r types.Route, h head) credentials {
	if r.Access == "" {
		return credentials{}
	}
	v := credentials{token: h.fields.Get(headerAccess), signed: t.signed}
	if v.token != "" {
		v.holder, v.valid = r.Access.Verify(v.token)
	}
	if t.port == GuestAgentPort && t.form != formSignature && v.token == "" && t.path == "/files" {
		if signed, err := signedOf(h); err == nil {
			v.signed = signed
		}
	}
	return v
}

// mayWake rejects resuming a sandbox for a health check, or resuming a secure one for a request that its agent would reject.
func (w *waits) mayWake(ctx context.Context, dest destination) *failure {
	t, v := dest.target, dest.credentials
	if t.isHealthCheck() {
		return notServing(t, dest.route)
	}
	refused := denied(t, "The sandbox is paused, and a request to its agent can resume it only with the access token")
	if dest.tokenless {
		refused.message += ". " + insecureHint
	}
	switch {
	case t.port != GuestAgentPort || dest.route.Access == "" || v.valid:
		return nil
	case v.token != "" || v.signed.Signature == "" || expired(v.signed, time.Now()):
		return refused
	case t.form == formSignature: // the signature already identified the sandbox
		return nil
	case w.signatures == nil:
		return refused
	}
	v.signed.Of = t.id
	id, _, err := w.signatures.SandboxBySignature(ctx, v.signed)
	switch {
	case err == nil && id == t.id:
		return nil
	case err == nil, errors.Is(err, errdefs.ErrNotFound), errors.Is(err, errdefs.ErrInvalid):
		return refused
	}
	return unrouted(ctx, t, err)
}

// expired reports whether a signed URL has expired or has a malformed expiration.
func expired(s types.SignedURL, now time.Time) bool {
	if s.Expiration == "" {
		return false
	}
	at, err := strconv.ParseInt(s.Expiration, 10, 64)
	return err != nil || at < now.Unix()
}

func denied(t target, message string) *failure {
	return &failure{status: http.StatusForbidden, cause: causeDenied, id: t.id, port: t.port, message: message}
}
