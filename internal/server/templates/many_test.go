package templates_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func TestThousandsOfTemplates(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for i := range 2000 {
		stored := types.Template{ID: types.NewTemplateID(), Kind: types.TemplateBuilt, Names: []string{fmt.Sprint("task-", i)}}
		if err := c.Records.CreateTemplate(t.Context(), stored); err != nil {
			t.Fatal(err)
		}
	}
	c.Restart(t, nil)
	c.Join(t, c.Node)
	servertest.MustBuild(t, c, "next", "sha256:1")
}

// countedLists counts the reads of all templates.
type countedLists struct {
	templates.TemplateRecords
	count atomic.Int64
}

func (c *countedLists) Templates(ctx context.Context) ([]types.Template, error) {
	c.count.Add(1)
	return c.TemplateRecords.Templates(ctx)
}

func TestIdleServerListsTemplatesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lists := &countedLists{}
		servertest.Run(t, servertest.NewCluster(t, func(cfg *server.Config) { lists.TemplateRecords, cfg.Templates = cfg.Templates, lists }))
		servertest.Sleep(10 * time.Minute)
		if got := lists.count.Load(); got > 1 {
			t.Errorf("read all templates %d times in ten minutes", got)
		}
	})
}

func TestRequestsListNoTemplates(t *testing.T) {
	lists := &countedLists{}
	c := servertest.NewCluster(t, func(cfg *server.Config) { lists.TemplateRecords, cfg.Templates = cfg.Templates, lists })
	lists.count.Store(0)
	servertest.MustBuild(t, c, "app", "sha256:1")
	for name, do := range lookups(t, c) {
		if err := do(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	if got := lists.count.Load(); got > 0 {
		t.Errorf("read all templates %d times", got)
	}
}

// lookups returns the operations whose cost must not depend on the number of templates.
func lookups(tb testing.TB, c *servertest.Cluster) map[string]func() error {
	tb.Helper()
	ctx := tb.Context()
	missing := func(_ any, err error) error {
		if errors.Is(err, errdefs.ErrNotFound) {
			return nil
		}
		return cmp.Or(err, errors.New("it was found"))
	}
	return map[string]func() error{
		"miss":          func() error { return missing(c.Templates.GetTemplate(ctx, "absent")) },
		"missing-build": func() error { return missing(c.Templates.GetBuild(ctx, templates.BuildQuery{ID: "absent"})) },
		"status":        func() error { _, err := c.Sandboxes.Status(ctx); return err },
		"create": func() error {
			box, err := c.Sandboxes.Create(ctx, sandboxes.CreateRequest{Template: "app", Timeout: time.Minute})
			return errors.Join(err, c.Sandboxes.Kill(ctx, box.ID), c.Report(tb, c.Node, false))
		},
		"build": func() error {
			_, b, err := c.Templates.BuildTemplate(ctx, templates.BuildSpec{Name: "next", Recipe: servertest.RecipeFrom("dir:/next")})
			if err != nil {
				return err
			}
			c.Node.FinishBuild(b.ID, "sha256:2", "")
			_, err = c.Templates.GetBuild(ctx, templates.BuildQuery{ID: b.ID})
			return errors.Join(err, c.Templates.DeleteTemplate(ctx, "next"))
		},
	}
}
