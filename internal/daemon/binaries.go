package daemon

import (
	"context"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/daemon/selfbuild"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentry"
	"github.com/cloister-dev/cloister/internal/guest/binary"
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
	b.notify(Event{Message: "this binary was built with cgo: building static sandbox binaries once, which takes several minutes"})
	return selfbuild.Build(ctx, b.dir, selfbuild.Sentry)
}

// trustedSentries adds this release's sentries to those that the cluster's nodes accept from each other, and returns their digests.
func trustedSentries(ctx context.Context, st *store.Store) ([]string, error) {
	digest, err := sentry.Digest()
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

// agent returns a function that reads the guest agent's binary.
func (b guestBinaries) agent(ctx context.Context) (func() ([]byte, error), error) {
	if !selfbuild.Needed || binary.Embedded() {
		return binary.Bytes, nil
	}
	path, err := selfbuild.Build(ctx, b.dir, selfbuild.Guest)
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
	path, err := selfbuild.Build(ctx, b.dir, selfbuild.SSHD)
	if err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}
