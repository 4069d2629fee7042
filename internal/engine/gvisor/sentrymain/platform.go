package sentrymain

import (
	"gvisor.dev/gvisor/pkg/sentry/platform"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/pauth"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/tuning"
)

// reuseKVM makes a restore use the VM that the sentry created at its start. Creating another would need /proc, which is unmounted by then.
func reuseKVM() {
	if original, err := platform.Lookup(sentryproto.PlatformKVM); err == nil {
		platform.Register(sentryproto.PlatformKVM, &singlePlatform{Constructor: original})
	}
}

type singlePlatform struct {
	platform.Constructor

	created platform.Platform
}

// New implements platform.Constructor.
func (s *singlePlatform) New(opts platform.Options) (_ platform.Platform, err error) {
	if s.created != nil {
		return s.created, opts.DeviceFile.Close()
	}
	s.created, err = s.Constructor.New(opts)
	return s.created, err
}

// disablePointerAuth disables pointer authentication for guests on systrap. The first platform forks the process from which all guest
// processes descend. The KVM platform uses constant keys.
func disablePointerAuth() {
	if original, err := platform.Lookup(sentryproto.PlatformSystrap); err == nil {
		platform.Register(sentryproto.PlatformSystrap, &unsignedPlatform{Constructor: original})
	}
}

type unsignedPlatform struct {
	platform.Constructor

	forked bool
}

// New implements platform.Constructor.
func (u *unsignedPlatform) New(opts platform.Options) (p platform.Platform, err error) {
	if u.forked { // a restore, during which seccomp may forbid prctl
		return u.Constructor.New(opts)
	}
	u.forked = true
	err = pauth.Without(func() (err error) {
		p, err = u.Constructor.New(opts)
		return err
	})
	return p, err
}

// patchLate applies tuning.PatchLate to every systrap platform.
func patchLate() {
	if original, err := platform.Lookup(sentryproto.PlatformSystrap); err == nil {
		platform.Register(sentryproto.PlatformSystrap, latePlatform{original})
	}
}

type latePlatform struct{ platform.Constructor }

// New implements platform.Constructor.
func (l latePlatform) New(opts platform.Options) (platform.Platform, error) {
	p, err := l.Constructor.New(opts)
	if err != nil {
		return nil, err
	}
	return tuning.PatchLate(p), nil
}

// onRestore calls f when a restore has created the named platform and its memory file, before it decodes the kernel's state.
// Preconditions: the sentry has created its first platform.
func onRestore(name string, f func(platform.Platform)) {
	if original, err := platform.Lookup(name); err == nil {
		platform.Register(name, &observedPlatform{original, f})
	}
}

type observedPlatform struct {
	platform.Constructor

	created func(platform.Platform)
}

// New implements platform.Constructor.
func (o *observedPlatform) New(opts platform.Options) (platform.Platform, error) {
	p, err := o.Constructor.New(opts)
	if err == nil {
		o.created(p)
	}
	return p, err
}
