package imagecache_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestImageUserAfterAnUpgrade enables a project's option for an image that an earlier release has cached.
func TestImageUserAfterAnUpgrade(t *testing.T) {
	inLab(t, nil, func(l lab) {
		l.setMode(types.ImageModeE2B)
		l.pull(python, "a")
		l.want(l.Cluster.Cluster.Defaults.Set(l.t.Context(), "", types.SandboxDefaults{ImageUser: true}), nil)
		_, err := l.create(l.t.Context(), python)
		l.want(err, errdefs.ErrUnsupported)
		l.pass(10 * time.Minute)
		done := make(chan error)
		go func() { _, err := l.create(l.t.Context(), python); done <- err }()
		synctest.Wait()
		l.Node.SetImageUser(l.Node.Requests()[1].GetBuildId(), "ada")
		l.finish("a", "")
		l.want(<-done, nil)
	})
}
