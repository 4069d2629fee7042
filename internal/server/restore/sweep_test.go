package restore_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// nextSweep is longer than the interval between sweeps.
const nextSweep = 6 * time.Minute

func (f *fixture) wantImages(want ...string) {
	f.t.Helper()
	resp, err := f.a.ListTemplateImages(f.t.Context(), nil)
	f.check(err)
	var got []string
	for _, im := range resp.GetImages() {
		got = append(got, im.GetDigest())
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		f.t.Errorf("images on the node: %q, want %q", got, want)
	}
}

func TestSweepAfterMissedDeletion(t *testing.T) {
	for name, reconnect := range map[string]func(*fixture){
		"registers":        func(f *fixture) { f.Agents.Set(f.a.ID, f.a); f.join(f.a); f.wait(time.Second, f.a) },
		"stays registered": func(f *fixture) { f.Agents.Set(f.a.ID, f.a); f.wait(nextSweep, f.a) },
		"server restarts":  func(f *fixture) { f.restart(f.a); f.wait(nextSweep, f.a) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				servertest.MustSnapshot(t, f.Cluster, servertest.MustCreate(t, f.Cluster, servertest.MinuteRequest()).ID, "snap")
				for name, digest := range map[string]string{"one": "sha256:1", "twin": "sha256:1", "kept": "sha256:2", "shared": "sha256:2"} {
					servertest.MustBuild(t, f.Cluster, name, digest)
				}
				synctest.Wait()
				f.Agents.Set(f.a.ID, nil)
				for _, name := range []string{"snap", "one", "twin", "shared"} {
					f.check(f.Templates.DeleteTemplate(t.Context(), name))
				}
				reconnect(f)
				f.wantImages("sha256:2")
				if left := f.a.Checkpoints(); len(left) > 0 {
					t.Errorf("checkpoints on the node: %q", left)
				}
			})
		})
	}
}

func TestSweepSparesUnrecordedResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.stop() // nothing records the result
		_, b, err := f.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "new", Recipe: servertest.RecipeFrom("a")})
		f.check(err)
		f.a.FinishBuild(b.ID, "sha256:1", "")
		f.Sandboxes.Checkpoints.SweepAll(t.Context())
		f.wantImages("sha256:1")
	})
}

func TestNewerImagesStayUntilConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ctx := newFixture(t), t.Context()
		servertest.MustBuild(t, f.Cluster, "newer", "sha256:1")
		newer, _, err := f.Templates.Resolve(ctx, "newer")
		f.check(err)
		synctest.Wait()
		_, err = f.Records.DeleteTemplate(ctx, newer.ID)
		f.check(err)
		f.restore(f.a)
		f.wait(nextSweep, f.a)
		f.wantDifferences("image sha256:1")
		if err := f.Restore.Finish(ctx, false); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("Finish without force: %v", err)
		}
		f.wantImages("sha256:1")
		f.check(f.Restore.Finish(ctx, true))
		f.wantImages()
	})
}

// TestReplicaOfSweptImage replicates a sandbox whose image no node stores for a template.
func TestReplicaOfSweptImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, req := newFixture(t), servertest.MinuteRequest()
		req.Template = "gone"
		servertest.MustBuild(t, f.Cluster, req.Template, "sha256:1")
		box := servertest.MustPause(t, f.Cluster, servertest.MustCreate(t, f.Cluster, req).ID)
		f.check(f.Templates.DeleteTemplate(t.Context(), req.Template))
		f.join(f.b)
		f.wait(5*time.Second, f.a, f.b)
		if got := f.b.Replicas(); !slices.Contains(got, box.Checkpoint) {
			t.Errorf("replicas: %q", got)
		}
	})
}
