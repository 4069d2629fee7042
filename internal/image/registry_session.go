package image

import (
	"context"
	"fmt"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// How long a request waits for a registry's rate limit.
const (
	pullWait   = 5 * time.Minute
	lookupWait = 3 * time.Second
)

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
func (s *Store) withRegistry(ctx context.Context, ref name.Reference, p pullSpec, use func(context.Context, *session) error) error {
	mirrored := p
	mirrored.Username, mirrored.Password, mirrored.maxWait = "", "", lookupWait
	mirrored.Restricted = false // the operator has chosen the host
	for _, text := range s.cfg.Mirrors {
		m, err := imagename.ParseMirror(text)
		if err != nil {
			return err
		}
		at, ok := m.Locate(ref)
		if !ok {
			continue
		}
		if err = s.withSession(ctx, at, mirrored, use); err == nil || ctx.Err() != nil {
			return err
		}
		p.notify(fmt.Sprintf("skipping the mirror %s: %v", at.Context().RegistryStr(), err))
	}
	return s.withSession(ctx, ref, p, use)
}

func (s *Store) withSession(ctx context.Context, ref name.Reference, p pullSpec, use func(context.Context, *session) error) error {
	host := ref.Context().RegistryStr()
	p.notify("contacting " + host)
	ctx, watch := s.newWatch(ctx, host, p.Restrictions)
	defer watch.stop()
	auth, err := loginOf(ctx, watch, ref.Context(), p.Request)
	if err != nil {
		return registryError(ctx, "pull", err)
	}
	retries := &retrier{inner: watch, spec: p, repository: ref.Context(), auth: auth, limits: &s.rateLimits, fail: watch.cancel}
	options := append(remoteOptions(ctx, retries, auth), remote.WithRetryBackoff(remote.Backoff{Steps: 1}), remote.WithRetryStatusCodes())
	return registryError(ctx, "pull", use(ctx, &session{ref: ref, options: options, retries: retries}))
}
