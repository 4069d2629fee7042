package templates_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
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

func TestIdleServerRarelyListsTemplates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lists := &countedLists{}
		servertest.Run(t, servertest.NewCluster(t, func(cfg *server.Config) { lists.TemplateRecords, cfg.Templates = cfg.Templates, lists }))
		servertest.Sleep(10 * time.Minute)
		if got := lists.count.Load(); got > 60 {
			t.Errorf("read all templates %d times in ten minutes", got)
		}
	})
}

func TestBuildListsNoTemplates(t *testing.T) {
	lists := &countedLists{}
	c := servertest.NewCluster(t, func(cfg *server.Config) { lists.TemplateRecords, cfg.Templates = cfg.Templates, lists })
	lists.count.Store(0)
	servertest.MustBuild(t, c, "app", "sha256:1")
	if got := lists.count.Load(); got > 0 {
		t.Errorf("read all templates %d times", got)
	}
}
