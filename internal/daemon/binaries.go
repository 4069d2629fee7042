package daemon

import (
	"context"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/selfbuild"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentry"
	"github.com/cloister-dev/cloister/internal/guest/binary"
	"github.com/cloister-dev/cloister/internal/server/console"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// guestBinaries provides the binaries that run sandboxes: the gVisor sentry and the guest agent. It unpacks or builds them in dir.
type guestBinaries struct {
	dir    string
	notify func(Event)
}

// sentryPath returns the path of this release's sentry.
func (b guestBinaries) sentryPath(ctx context.Context) (string, error) {
	if path, err := sentry.Install(b.dir); err != nil || path != "" {
		return path, err
	}
	if !selfbuild.Needed {
		return sentry.InstallSelf(b.dir)
	}
	return selfbuild.Build(ctx, b.dir, selfbuild.Sentry, func() {
		b.notify(Event{Message: "this binary was built with cgo: building static sandbox binaries once, which takes several minutes"})
	})
}

// sentryDigest returns the digest of the sentry that this binary runs on a node. It returns that of the binary itself if it would have to
// build the sentry, and has no node.
func (b guestBinaries) sentryDigest(ctx context.Context, hasNode bool) (string, error) {
	if sentry.Embedded() || !selfbuild.Needed || !hasNode {
		return sentry.Digest()
	}
	path, err := b.sentryPath(ctx)
	if err != nil {
		return "", err
	}
	return sentry.DigestOf(path)
}

// trustedSentries adds this release's sentries to those that the cluster's nodes accept from each other, and returns their digests.
func (env *environment) trustedSentries(ctx context.Context, st *store.Store) ([]string, error) {
	digest, err := env.binaries.sentryDigest(ctx, env.Roles.Node)
	if err != nil {
		return nil, err
	}
	if first := sentry.FirstDigest(); first != "" {
		if _, err := st.TrustSentry(ctx, first); err != nil {
			return nil, err
		}
	}
	return st.TrustSentry(ctx, digest)
}

// checkBucketSentry returns ErrConflict if this binary would strand checkpoints that 0.1 or 0.2 wrote to the bucket. They have no sentry
// there, and no node may have a copy to notice that. It applies only to the first start after those releases.
func checkBucketSentry(ctx context.Context, st *store.Store) error {
	if trusted, err := st.TrustedSentries(ctx); err != nil || len(trusted) > 0 || sentry.FirstDigest() != "" {
		return err
	}
	n, err := st.CountFirstGVisorInBucket(ctx)
	if err != nil || n == 0 {
		return err
	}
	return errdefs.Conflictf("this binary lacks the %s, and the bucket has %d of them: %s", partFirstSentry, n, types.FirstSentryRemedy)
}

const partFirstSentry = "sentry for checkpoints of 0.1 to 0.3"

// MissingParts names the parts of a complete build that this binary does not embed.
func MissingParts() (missing []string) {
	for _, part := range []struct {
		name     string
		embedded bool
	}{
		{"web console", console.Embedded()},
		{"separate guest agent", binary.Embedded()},
		{"separate sentry", sentry.Embedded()},
		{partFirstSentry, sentry.FirstDigest() != ""},
	} {
		if !part.embedded {
			missing = append(missing, part.name)
		}
	}
	return missing
}

// agent returns a function that reads the guest agent's binary.
func (b guestBinaries) agent(ctx context.Context) (func() ([]byte, error), error) {
	if !selfbuild.Needed || binary.Embedded() {
		return binary.Bytes, nil
	}
	path, err := selfbuild.Build(ctx, b.dir, selfbuild.Guest, func() {})
	if err != nil {
		return nil, err
	}
	return func() ([]byte, error) {
		program, err := os.ReadFile(path) //nolint:gosec // just built
		if err != nil {
			return nil, fmt.Errorf("read the guest agent: %w", err)
		}
		return program, nil
	}, nil
}

// sshServer returns the binary of the SSH server for sandboxes.
func (b guestBinaries) sshServer(ctx context.Context) ([]byte, error) {
	if !selfbuild.Needed || binary.Embedded() {
		return binary.SSHServer()
	}
	path, err := selfbuild.Build(ctx, b.dir, selfbuild.SSHD, func() {})
	if err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}
