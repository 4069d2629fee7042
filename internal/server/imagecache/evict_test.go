package imagecache_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func TestLastCopyStaysUnlessItCanBePulled(t *testing.T) {
	for _, reason := range []string{"", "steps", "login", "deleted", "requested", "snapshot", "bucket"} {
		inLab(t, nil, func(l lab) {
			source, r := "docker://app@"+digest("0"), servertest.RecipeFrom("app")
			l.Node.SetTag(source, digest("0"))
			switch reason {
			case "steps":
				source = ""
			case "login":
				r.RegistryUsername, r.RegistryPassword = "ada", "once"
			case "deleted":
				l.Node.SetTag(source, "")
			}
			l.build("app", r)
			l.finishWith("a", "", &agentv1.GetBuildResponse{Origin: source})
			if l.want(<-l.createLater("app"), nil); reason == "snapshot" {
				_, err := l.Templates.RecordSnapshot(l.t.Context(), templates.Name{Tag: types.DefaultTag}, types.Build{ID: "saved", State: types.BuildReady, ImageDigest: digest("a")})
				l.want(err, nil)
			}
			if reason != "requested" {
				l.pass(time.Minute)
			}
			if got := l.Templates.MayEvictLast(l.t.Context(), digest("a"), reason == "bucket"); got != (reason == "") {
				l.t.Errorf("reason %q: got %v", reason, got)
			}
		})
	}
}

// TestDefaultPlacementYieldsToAFullDisk has the placement of a cluster with several servers.
func TestDefaultPlacementYieldsToAFullDisk(t *testing.T) {
	for placement, want := range map[string]int{"": 1, "2": 2} {
		synctest.Test(t, func(t *testing.T) {
			l := lab{servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.TemplatePlacement = 2 }), t}
			servertest.Run(t, l.Cluster)
			l.build("app", servertest.RecipeFrom("app"))
			l.finishWith("a", "", &agentv1.GetBuildResponse{Origin: "app@" + digest("0")})
			_, err := l.Templates.ChangeTemplate(t.Context(), "app", templates.TemplateChange{Placement: &placement})
			l.want(err, nil)
			l.Node.SetImages(servertest.BaseDigest, digest("a"))
			other := l.addNodes(1)[1]
			l.pass(5 * time.Second)
			synctest.Wait()
			if len(other.Images()) != 2 {
				t.Fatalf("the second node has %v", other.Images())
			}
			other.MaxImages = 1
			fits, err := l.Migration.MakeRoom(t.Context(), other.ID, 1, true)
			if l.pass(5 * time.Second); err != nil || fits != (want == 1) || len(other.Images()) != want {
				t.Errorf("placement %q: got %v, %v; the node has %v", placement, fits, err, other.Images())
			}
		})
	}
}
