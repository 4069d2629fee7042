package agent

import (
	"context"
	"fmt"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image"
)

func TestBootstrapLastsOnlyWhileTheRegistryFails(t *testing.T) {
	const pulled, bootstrapped = "docker://debian:13", "debian:trixie"
	bubble(t, func(m *testHost) {
		newFakeBuildGuest(m).do = func(buildCommand) result { return result{} }
		n := m.boot()
		reachable, made := false, map[string]int{}
		m.images.build = func(_ context.Context, r image.Request, _ func(image.Progress)) (image.Built, error) {
			for _, source := range r.Sources {
				if reachable || source == bootstrapped {
					made[source]++
					return m.images.made(source), nil
				}
			}
			return image.Built{}, errdefs.Unavailablef("the registry does not respond")
		}
		for i, want := range []string{bootstrapped, bootstrapped, pulled, pulled} {
			reachable = want == pulled
			req := withSteps(fmt.Sprint("b-", i))
			req.BaseImageDigest, req.BaseGuest, req.Sources, req.Steps = "", nil, []string{pulled, bootstrapped}, req.Steps[1:2]
			if b := n.await(n.startTestBuild(req)); b.GetSource() != want || made[want] != 1 {
				m.t.Errorf("build %d starts from %q, want %q; made %v: %q", i, b.GetSource(), want, made, messages(b))
			}
		}
	})
}
