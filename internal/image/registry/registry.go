// Package registry pulls container images from registries and pushes them. It handles logins, mirrors, rate limits, retries and resumed
// downloads, and writes nothing to the disk.
//
// A Client is safe for concurrent use. Its only state is the rate limits that its pulls have met, which have their own lock.
package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// How long a request waits for a registry's rate limit.
const (
	pullWait   = 5 * time.Minute
	lookupWait = 3 * time.Second
)

const userAgent = "cloister"

// Config configures a Client.
type Config struct {
	// ResponseTimeout is the timeout for a registry's first response; zero means 5 s.
	ResponseTimeout time.Duration
	// Mirrors are tried before their registries. See imagename.ParseMirror for their syntax.
	Mirrors []string
	// Outbound limits the registry addresses of Restricted requests.
	Outbound safedial.Rules
}

// Request describes the caller of a pull, a lookup or a push.
type Request struct {
	// Project has its own rate limits.
	Project types.Project
	// Username and Password are registry credentials. If both are empty, the host's Docker credentials are used.
	Username, Password string
	// Manifests has responses from Resolve by URL, which a pull does not request again. Each is a media type, a newline and a body.
	Manifests map[string][]byte
	Restrictions
}

// Restrictions holds the restrictions on a request's caller. The zero value is unrestricted, for the host's owner.
type Restrictions struct {
	// Restricted applies Config.Outbound to registries. Blocked ones fail with ErrDenied.
	Restricted bool
	// NoLogin disables the use of the host's Docker credentials.
	NoLogin bool
}

// Client accesses registries.
type Client struct {
	cfg        Config
	rateLimits rateLimits
}

// New returns a Client.
func New(cfg Config) *Client {
	cfg.ResponseTimeout = cmp.Or(cfg.ResponseTimeout, types.DefaultRegistryTimeout)
	return &Client{cfg: cfg}
}

// Pull passes an image to read, which downloads the layers that it needs. If a mirror fails, Pull calls read again with the next host's
// image. notify receives messages for the user, from any goroutine. Errors: ErrDenied, ErrNotFound, ErrUnavailable, ErrExhausted for a
// rate limit, and those of read.
func (c *Client) Pull(ctx context.Context, ref name.Reference, r Request, notify func(string), read func(context.Context, v1.Image) error) error {
	return c.withRegistry(ctx, ref, pullSpec{r, pullWait, notify}, func(ctx context.Context, from *session) error {
		img, err := remote.Image(from.ref, from.options...)
		if err != nil {
			return err
		}
		return read(ctx, img)
	})
}

// Push uploads an image, except for the blobs that the registry has. Errors: ErrDenied, ErrNotFound, ErrUnavailable.
func (c *Client) Push(ctx context.Context, ref name.Reference, r Request, img v1.Image) error {
	ctx, watch := c.newWatch(ctx, ref.Context().RegistryStr(), r.Restrictions)
	defer watch.stop()
	auth, err := loginOf(ctx, watch, ref.Context(), r)
	if err == nil {
		err = remote.Write(ref, img, remoteOptions(ctx, watch, auth)...)
	}
	return registryError(ctx, "push", err)
}

// session is the use of one registry or mirror by one pull.
type session struct {
	ref     name.Reference
	options []remote.Option
	retries *retrier
}

// pullSpec is what a session is for.
type pullSpec struct {
	Request
	maxWait time.Duration
	// notify receives messages for the user, from any goroutine.
	notify func(message string)
}

// withRegistry calls use for each mirror of an image's registry and then for the registry, until a call succeeds. Mirrors never receive the
// request's credentials.
func (c *Client) withRegistry(ctx context.Context, ref name.Reference, p pullSpec, use func(context.Context, *session) error) error {
	mirrored := p
	mirrored.Username, mirrored.Password, mirrored.maxWait = "", "", lookupWait
	mirrored.Restricted = false // the operator has chosen the host
	for _, text := range c.cfg.Mirrors {
		m, err := imagename.ParseMirror(text)
		if err != nil {
			return err
		}
		at, ok := m.Locate(ref)
		if !ok {
			continue
		}
		if err = c.withSession(ctx, at, mirrored, use); err == nil || ctx.Err() != nil {
			return err
		}
		p.notify(fmt.Sprintf("skipping the mirror %s: %v", at.Context().RegistryStr(), err))
	}
	return c.withSession(ctx, ref, p, use)
}

func (c *Client) withSession(ctx context.Context, ref name.Reference, p pullSpec, use func(context.Context, *session) error) error {
	host := ref.Context().RegistryStr()
	p.notify("contacting " + host)
	ctx, watch := c.newWatch(ctx, host, p.Restrictions)
	defer watch.stop()
	auth, err := loginOf(ctx, watch, ref.Context(), p.Request)
	if err != nil {
		return registryError(ctx, "pull", err)
	}
	retries := &retrier{inner: watch, spec: p, repository: ref.Context(), auth: auth, limits: &c.rateLimits, fail: watch.cancel}
	options := append(remoteOptions(ctx, retries, auth), remote.WithRetryBackoff(remote.Backoff{Steps: 1}), remote.WithRetryStatusCodes())
	return registryError(ctx, "pull", use(ctx, &session{ref: ref, options: options, retries: retries}))
}

func remoteOptions(ctx context.Context, via http.RoundTripper, auth authn.Authenticator) []remote.Option {
	return []remote.Option{
		remote.WithContext(ctx), remote.WithAuth(auth), remote.WithTransport(via), remote.WithUserAgent(userAgent),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: runtime.GOARCH}),
		remote.WithRetryBackoff(remote.Backoff{Duration: 200 * time.Millisecond, Factor: 3, Jitter: 0.1, Steps: 3}),
	}
}

// registryError maps a registry error to an error kind. verb is "pull" or "push".
func registryError(ctx context.Context, verb string, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var response *transport.Error
	var network net.Error
	switch {
	case errors.Is(err, syscall.ENOSPC): // an Errno is a net.Error too
	case errors.As(err, &response) && (response.StatusCode == http.StatusUnauthorized || response.StatusCode == http.StatusForbidden):
		return errdefs.Deniedf("the registry denied access: %v; provide a user name and password with permission to %s", err, verb)
	case errors.As(err, &response) && response.StatusCode == http.StatusNotFound && verb == "push":
		return errdefs.NotFoundf("the registry has no such repository: %v", err)
	case errors.As(err, &response) && response.StatusCode == http.StatusNotFound:
		return errdefs.NotFoundf("the registry has no such image: %v", err)
	case errors.As(err, &response), errors.As(err, &network):
		return errdefs.Unavailablef("the registry is unavailable: %v", err)
	}
	return err
}
