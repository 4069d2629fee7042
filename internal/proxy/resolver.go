package proxy

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// destination is a resolved request: its target, route and credentials.
type destination struct {
	target
	// route is where the sandbox runs.
	route types.Route
	// arrived is when the request arrived.
	arrived time.Time
	// credentials are those that the request presents.
	credentials credentials
	// holders are those of the request's tokens or signature.
	holders tokenHolders
	// isolated means that the response gets the policy opaqueOrigin.
	isolated bool
	// tokenless means that the agent requires credentials and the request has none.
	tokenless bool
	// agentAuth replaces the request's credentials for the agent.
	agentAuth agentAuth
	// until is the deadline for waiting for the sandbox. It is zero until the request first waits.
	until time.Time
}

// resolver routes or rejects a request. It forwards no data.
type resolver struct {
	rules      rules
	router     router
	signatures signatures
	throttle   signatureThrottle
	checked    signatureCache
	waits      *waits
	holders    *holders
	ready      func() bool
	// isolatePaths and loopbackDomain are as in Config.
	isolatePaths   bool
	loopbackDomain string
}

// resolve routes a request from net/http.
func (rs *resolver) resolve(r *http.Request) (destination, *failure) {
	if r.Method == http.MethodConnect {
		return destination{}, connectRefused()
	}
	h, err := headOf(r)
	if err != nil {
		return destination{}, badRequest(err)
	}
	h.client = addressOf(r.RemoteAddr)
	return rs.resolveHead(r.Context(), h)
}

func connectRefused() *failure {
	return &failure{status: http.StatusMethodNotAllowed, cause: causeBadRequest, message: "CONNECT is not supported: send the request itself"}
}

// resolveHead routes a request by its parsed head. ctx is canceled when the client disconnects.
func (rs *resolver) resolveHead(ctx context.Context, h head) (destination, *failure) {
	t, err := rs.rules.parse(h)
	if err != nil {
		return destination{}, badRequest(err)
	}
	if t.form == formOwn {
		return destination{}, rs.own(t)
	}
	if t.port == GuestAgentPort && internalRoute(t.path) {
		return destination{}, blockedRoute(t)
	}
	if fail := rejectServiceWorker(t, h.fields); fail != nil {
		return destination{}, fail
	}
	if fail := toOwnOrigin(t, h, rs.loopbackDomain); fail != nil {
		return destination{}, fail
	}
	if t.form == formPath && t.path == "/" && t.prefix == h.path && navigates(h.fields) {
		return destination{}, slashMissing(t, h.query)
	}
	return rs.find(ctx, t, h)
}

// own serves the proxy's own liveness and readiness endpoints.
func (rs *resolver) own(t target) *failure {
	if t.path == "/readyz" && !rs.ready() {
		return &failure{status: http.StatusServiceUnavailable, message: "not ready"}
	}
	return &failure{status: http.StatusOK, message: "ok"}
}

// find looks up the target's sandbox and waits until it accepts requests.
func (rs *resolver) find(ctx context.Context, t target, h head) (destination, *failure) {
	var signer types.Holder
	var fail *failure
	if t.form == formSignature {
		if t.id, signer, fail = rs.bySignature(ctx, t, h.client); fail != nil {
			return destination{}, fail
		}
	}
	dest, fail := rs.authenticate(ctx, t, h, signer)
	if rs.waits.sync != nil && (fail != nil && fail.cause == causeDenied || dest.hasWrongToken()) {
		rs.waits.sync(ctx) // the client may just have rotated the tokens
		dest, fail = rs.authenticate(ctx, t, h, signer)
	}
	if fail != nil {
		return destination{}, fail
	}
	if fail := rs.holders.admit(ctx, t, dest.holders); fail != nil {
		return destination{}, fail
	}
	if dest, fail = rs.waits.serving(ctx, dest); fail != nil {
		return dest, fail
	}
	if dest.agentAuth, fail = rs.agentAuthFor(ctx, dest, h.client); fail != nil || dest.agentAuth.signer == "" {
		return dest, fail
	}
	dest.holders.access = dest.agentAuth.signer
	return dest, rs.holders.admit(ctx, t, dest.holders)
}

// authenticate checks a request's tokens against its sandbox's route. signer is the holder of the signature that selected the sandbox.
func (rs *resolver) authenticate(ctx context.Context, t target, h head, signer types.Holder) (destination, *failure) {
	route, err := rs.router.Route(ctx, t.id)
	if err != nil {
		return destination{}, unrouted(ctx, t, err)
	}
	traffic, fail := admit(t, route, h.fields)
	if fail != nil {
		return destination{}, fail
	}
	dest := destination{target: t, route: route, arrived: time.Now(), credentials: credentialsOf(t, route, h), tokenless: lacksToken(t, route.Secure, h)}
	dest.isolated = rs.isolatePaths && t.sharesOrigin()
	dest.holders = tokenHolders{access: cmp.Or(dest.credentials.holder, signer), traffic: traffic}
	if dest.credentials.valid || dest.credentials.signed.Signature != "" || route.Traffic != "" {
		dest.holders.series = tokenSeries(&route)
	}
	return dest, nil
}

// hasWrongToken reports whether the request needs the sandbox's access token, and has another.
func (d *destination) hasWrongToken() bool {
	return d.credentials.token != "" && !d.credentials.valid && types.IsPrivilegedPort(d.port)
}

func tooManySignatures(port uint16) *failure {
	return &failure{status: http.StatusTooManyRequests, cause: causeTooMany, port: port, message: "Too many signatures that match no running sandbox. Try again in a second."}
}

func (rs *resolver) bySignature(ctx context.Context, t target, client netip.Addr) (types.SandboxID, types.Holder, *failure) {
	if rs.signatures == nil {
		return "", "", badRequest(errdefs.Invalidf("/files without a sandbox: send %s", headerSandboxID))
	}
	if !rs.throttle.allow(client) {
		return "", "", tooManySignatures(t.port)
	}
	id, holder, err := rs.signatures.SandboxBySignature(ctx, t.signed)
	if errors.Is(err, errdefs.ErrNotFound) {
		rs.throttle.missed(client)
		return "", "", &failure{status: http.StatusUnauthorized, cause: causeNotFound, port: t.port, message: "The signature matches no running sandbox", err: err}
	}
	if err != nil {
		return "", "", unrouted(ctx, t, err)
	}
	return id, holder, nil
}
