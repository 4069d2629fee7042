package templates_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// lateRecords is a store that responds a second late to the next update of a template.
type lateRecords struct {
	*store.Store
	update atomic.Bool
	// start makes the newest build start just before the next update.
	start atomic.Bool
}

func (r *lateRecords) UpdateTemplate(ctx context.Context, id types.TemplateID, change func(*types.Template) error) (types.Template, error) {
	if r.start.Swap(false) {
		_, _ = r.Store.UpdateTemplate(ctx, id, func(t *types.Template) error { t.Builds[0].State = types.BuildBuilding; return nil })
	}
	if r.update.Swap(false) {
		defer servertest.Sleep(time.Second)
	}
	return r.Store.UpdateTemplate(ctx, id, change)
}

func newSlowCluster(t *testing.T) (*servertest.Cluster, *lateRecords) {
	t.Helper()
	c := servertest.NewCluster(t, nil)
	records := &lateRecords{Store: c.Records.Store}
	c.Restart(t, func(cfg *server.Config) {
		cfg.Templates = records
		cfg.Limits.Standalone = true // no repair loop lists the templates
	})
	c.Join(t, c.Node)
	return c, records
}

// TestStartBuildAsItExpires starts an announced build after the server has listed it as expired.
func TestStartBuildAsItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, records := newSlowCluster(t)
		_, b, err := c.Templates.AnnounceBuild(t.Context(), templates.BuildSpec{Name: "app"})
		if err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(2 * time.Hour)
		go func() { _ = c.Templates.Run(t.Context()) }() // it returns when the test ends
		synctest.Wait()
		records.start.Store(true)
		servertest.Sleep(time.Minute + time.Second)
		if got := newest(t, c, "app"); got.ID != b.ID || got.State != types.BuildBuilding {
			t.Errorf("the build is %s: %s", got.State, got.Error)
		}
	})
}

// TestReadyBuildIsUsable sees a build as ready while another goroutine is still recording its result.
func TestReadyBuildIsUsable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, records := newSlowCluster(t)
		servertest.MustBuild(t, c, "app", "sha256:1")
		_, b, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "app", Recipe: servertest.RecipeFrom("b")})
		if _, _, resolveErr := c.Templates.Resolve(t.Context(), "app"); err != nil || resolveErr != nil {
			t.Fatal(err, resolveErr)
		}
		c.Node.FinishBuild(b.ID, "sha256:2", "")
		wantReady := func() {
			if got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil || got.State != types.BuildReady {
				t.Errorf("the build is %s, %v", got.State, err)
			}
		}
		var recording sync.WaitGroup
		defer recording.Wait()
		records.update.Store(true)
		recording.Go(wantReady)
		synctest.Wait()
		wantReady()
		if _, got, err := c.Templates.ResolveBuild(t.Context(), "app"); err != nil || got.ID != b.ID {
			t.Errorf("new sandboxes use image %s, %v; want sha256:2", got.ImageDigest, err)
		}
	})
}

// TestDeleteTagDuringBuild deletes a tag while a build of the same template runs. The build can produce the tag's image from the cache.
func TestDeleteTagDuringBuild(t *testing.T) {
	for result, want := range map[string][]string{"sha256:old": nil, "sha256:new": {"sha256:old"}} {
		c := servertest.NewCluster(t, nil)
		servertest.MustBuild(t, c, "app", "sha256:1")
		servertest.MustBuild(t, c, "app:old", "sha256:old")
		_, b, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "app:new", Recipe: servertest.RecipeFrom("a")})
		if err != nil {
			t.Fatal(err)
		}
		c.Node.FinishBuild(b.ID, result, "")
		if err := c.Templates.DeleteTemplate(t.Context(), "app:old"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil {
			t.Fatal(err)
		}
		if got := c.Node.Removed(); !slices.Equal(got, want) {
			t.Errorf("after a build of %s, the node removed %v; want %v", result, got, want)
		}
	}
}
