package imagecache_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// finishWith is finish for a result with more fields.
func (l lab) finishWith(letter, failure string, fields *agentv1.GetBuildResponse) {
	l.t.Helper()
	synctest.Wait()
	all := l.Node.Requests()
	l.Node.SetResult(all[len(all)-1].GetBuildId(), fields)
	l.finish(letter, failure)
}

func (l lab) build(name string, r templates.Recipe) types.Build {
	l.t.Helper()
	_, b, err := l.Templates.BuildTemplate(l.t.Context(), templates.BuildSpec{Name: name, Recipe: r})
	l.want(err, nil)
	synctest.Wait()
	return b
}

func (l lab) createLater(template string) <-chan error {
	done := make(chan error, 1)
	go func() { _, err := l.create(l.t.Context(), template); done <- err }()
	return done
}

func (l lab) addNodes(count int) []*servertest.Node {
	all := []*servertest.Node{l.Node}
	for i := range count {
		all = append(all, servertest.NewNode(types.NodeID(fmt.Sprintf("n%05d", i))))
		l.Join(l.t, all[i+1])
	}
	return all
}

func TestRateLimitedPullBacksOff(t *testing.T) {
	inLab(t, nil, func(l lab) {
		first := l.createLater(python)
		l.finishWith("a", "too many pulls", &agentv1.GetBuildResponse{FailedStep: "base", RetryAfter: durationpb.New(time.Hour)})
		for _, err := range []error{<-first, <-l.createLater(python)} {
			if errdefs.CodeOf(err) != errdefs.CodeRateLimited || errdefs.RetryAfter(err) < time.Minute || len(l.Node.Requests()) != 1 {
				l.t.Fatalf("got %v after %d pulls", err, len(l.Node.Requests()))
			}
		}
		l.pass(10 * time.Second)
		again := l.createLater(python)
		l.finish("a", "")
		l.want(<-again, nil)
	})
}

func TestSlotsGrowWithNodesAndSparePulls(t *testing.T) {
	inLab(t, func(cfg *server.Config) { cfg.Limits.MaxBuilds = 2 }, func(l lab) {
		nodes := l.addNodes(3)
		for i := range 12 {
			l.build(fmt.Sprint("app-", i), servertest.RecipeFrom("app"))
		}
		_, err := l.Images.Pull(l.t.Context(), python, types.KeySandboxes)
		l.want(err, nil)
		var counts []int
		for _, n := range nodes {
			counts = append(counts, len(n.Requests()))
		}
		if slices.Sort(counts); !slices.Equal(counts, []int{2, 2, 2, 3}) {
			l.t.Errorf("the nodes run %v builds, want two each and the pull", counts)
		}
	})
}

func TestPlacementFindsLayersAndImages(t *testing.T) {
	inLab(t, nil, func(l lab) {
		for _, n := range l.addNodes(50) {
			n.SetTag("app", digest("a"))
			n.SetLayers(n == l.Node)
		}
		if l.build("app", servertest.RecipeFrom("app")); len(l.Node.Requests()) != 1 {
			l.t.Fatal("the build has missed the node with its layers")
		}
		l.finish("a", "")
		for range 10 {
			box, err := l.create(l.t.Context(), "app")
			if err != nil || box.NodeID != l.Node.ID {
				l.t.Fatalf("got node %s, %v; want the one with the image", box.NodeID, err)
			}
			l.want(l.Sandboxes.Kill(l.t.Context(), box.ID), nil)
			l.pass(time.Second)
		}
	})
}

func TestQuotaCountsEachLayerOnce(t *testing.T) {
	inLab(t, nil, func(l lab) {
		wantMiB := func(want int64) {
			l.t.Helper()
			if _, used := l.Cluster.Cluster.Quotas.Of(""); used.DiskBytes != want<<20 {
				l.t.Errorf("the project uses %d MiB, want %d", used.DiskBytes>>20, want)
			}
		}
		for _, name := range []string{"a", "b", "c"} {
			l.build(name, servertest.RecipeFrom("app"))
			layers := []*agentv1.ImageLayer{{Digest: digest("0"), Bytes: 90 << 20}, {Digest: name, Bytes: 20 << 20}}
			l.finishWith(name, "", &agentv1.GetBuildResponse{ImageBytes: 100 << 20, Layers: layers})
		}
		wantMiB(90 + 3*21)
		l.want(l.Templates.Load(l.t.Context()), nil)
		for i, left := range []int64{90 + 2*21, 100, 0} {
			l.want(l.Templates.DeleteTemplate(l.t.Context(), "abc"[i:i+1]), nil)
			wantMiB(left)
		}
	})
}

func TestMissingTemplateSuggestsTheImage(t *testing.T) {
	inLab(t, nil, func(l lab) {
		for name, want := range map[string]bool{"python:3.13": true, "hub.test/a/b:1": true, "app": false, "base:v9": false} {
			if err := <-l.createLater(name); err == nil || strings.Contains(err.Error(), "docker://"+name) != want {
				l.t.Errorf("%s: got %v", name, err)
			}
		}
	})
}

func TestEvictedTemplateIsPulledAgain(t *testing.T) {
	inLab(t, nil, func(l lab) {
		origin := &agentv1.GetBuildResponse{Origin: "docker://app@" + digest("0"), OriginTools: true}
		b := l.build("app", servertest.RecipeFrom("app"))
		l.finishWith("a", "", origin)
		l.Cluster.Cluster.Images.Set(l.Node.ID, digest("a"), false)
		_, err := l.Templates.GetUsable(l.t.Context(), "app")
		l.want(err, nil)

		withoutTools := l.createLater("app")
		l.finish("b", "")
		l.want(<-withoutTools, errdefs.ErrConflict)
		l.pass(10 * time.Second)

		byName, byID := l.createLater("app"), l.createLater("app:"+b.ID)
		l.finishWith("c", "", origin)
		l.want(errors.Join(<-byName, <-byID), nil)
		if all := l.Node.Requests(); len(all) != 3 || all[2].GetSources()[0] != origin.GetOrigin() {
			l.t.Errorf("the node's builds: %v", all)
		}
	})
}
