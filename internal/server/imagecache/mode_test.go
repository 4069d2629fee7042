package imagecache_test

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/projects"
)

func (l lab) setMode(mode types.ImageMode) {
	l.t.Helper()
	_, err := l.Projects.SetDefaults(l.t.Context(), "default", projects.DefaultsChange{ImageMode: new(string(mode))})
	l.want(err, nil)
}

func TestEachModeHasItsOwnImage(t *testing.T) {
	const docker, e2b = types.ImageModeDocker, types.ImageModeE2B
	for _, order := range [][2]types.ImageMode{{docker, e2b}, {e2b, docker}} {
		inLab(t, nil, func(l lab) {
			letters := map[types.ImageMode]string{docker: "d", e2b: "e"}
			for i, mode := range order {
				l.setMode(mode)
				l.pull(python, letters[mode])
				if got := l.Node.Requests()[i].GetImageMode(); (got == string(docker)) != (mode == docker) {
					l.t.Errorf("in the mode %s, the node got %q", mode, got)
				}
			}
			for _, mode := range order {
				l.setMode(mode)
				l.wantImage(letters[mode], len(order))
			}
		})
	}
}

func TestUpgradeRetainsTheModeOfCachedNames(t *testing.T) {
	const docker, e2b = types.ImageModeDocker, types.ImageModeE2B
	for cached, want := range map[types.ImageMode]types.ImageMode{"": docker, docker: docker, e2b: e2b} {
		inLab(t, nil, func(l lab) {
			if cached != "" {
				l.setMode(cached)
				l.pull(python, "a")
			}
			l.want(l.Cluster.Cluster.Defaults.Set(l.t.Context(), "", types.SandboxDefaults{CreateWait: "1s"}), nil) // as 0.6 stores them
			l.Restart(l.t, nil)
			if got := l.Cluster.Cluster.Defaults.Of(""); got != (types.SandboxDefaults{CreateWait: "1s", ImageNameMode: want}) || got.ModeOfImageNames() != want {
				l.t.Errorf("with an image in the mode %q, the project has %+v", cached, got)
			}
			l.setMode("auto")
			l.Restart(l.t, nil)
			if got := l.Cluster.Cluster.Defaults.Of("").ModeOfImageNames(); got != docker {
				l.t.Errorf("after auto and a restart, image names have the mode %s", got)
			}
		})
	}
}
