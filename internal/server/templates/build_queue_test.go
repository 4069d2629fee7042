package templates_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// TestBuildQueue fills one project's queue. Later projects must not wait behind it, and a canceled build must never start. A
// new outbound ceiling applies to queued builds.
func TestBuildQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.MaxBuilds = 1 })
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- c.Run(ctx) }()
		defer func() { stop(); <-done }()
		before := len(c.Node.Requests())
		start := func(p types.Project, n int, want error) string {
			_, b, err := c.Templates.BuildTemplate(types.InProject(t.Context(), p), templates.BuildSpec{Name: fmt.Sprint("t", n), Recipe: servertest.RecipeFrom("a")})
			if !errors.Is(err, want) {
				t.Fatalf("build %d of %s: %v, want %v", n, p, err, want)
			}
			return b.ID
		}
		c.AddProjects(t, "greedy", "second", "third")
		greedy := make([]string, 101)
		for i := range greedy {
			greedy[i] = start("greedy", i, nil)
		}
		start("greedy", len(greedy), errdefs.ErrExhausted)
		second, third := start("second", 0, nil), start("third", 0, nil)
		if b, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: third}); err != nil || b.Step != "queued" || len(b.Entries) != 1 {
			t.Errorf("a waiting build: %+v, %v", b, err)
		}
		if err := c.Templates.CancelBuild(t.Context(), greedy[1]); err != nil {
			t.Fatal(err)
		}
		if err := c.Cluster.Ceilings.Set(t.Context(), "third", &types.EgressCeiling{}); err != nil {
			t.Fatal(err)
		}
		for _, id := range slices.Concat([]string{second, third, greedy[0]}, greedy[2:]) {
			c.Node.FinishBuild(id, "sha256:1", "")
			if b, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: id}); err != nil || b.State != types.BuildReady {
				t.Fatalf("%+v, %v", b, err)
			}
			<-time.After(time.Second)
		}
		want := slices.Concat([]string{greedy[0], second, third}, greedy[2:])
		for i, r := range c.Node.Requests()[before:] {
			if r.GetBuildId() != want[i] || (r.GetEgress() != nil) != (want[i] == third) {
				t.Fatalf("build %d on the node is %v, want %s", i, r, want[i])
			}
		}
	})
}

func TestLargeNodeRunsMoreBuilds(t *testing.T) {
	for cpus, want := range map[int64]int{0: 20, 2: 20, 32: 80} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			c.Node.CPUs = cpus
			c.Register(t, c.Node)
			if err := c.Report(t, c.Node, true); err != nil {
				t.Fatal(err)
			}
			ctx, stop := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- c.Run(ctx) }()
			defer func() { stop(); <-done }()
			before := len(c.Node.Requests())
			for i := range 100 {
				if _, _, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: fmt.Sprint("t", i), Recipe: servertest.RecipeFrom("a")}); err != nil {
					t.Fatal(err)
				}
			}
			synctest.Wait()
			if got := len(c.Node.Requests()) - before; got != want {
				t.Errorf("a node with %d CPUs got %d builds, want %d", cpus, got, want)
			}
		})
	}
}

func TestBuildOfADeadNodeFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		_, b, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")})
		if err != nil {
			t.Fatal(err)
		}
		c.Restart(t, func(cfg *server.Config) { cfg.Agents = &servertest.Agents{} })
		ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
		defer stop()
		_ = c.Templates.Run(ctx)
		if got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil || got.State != types.BuildFailed {
			t.Errorf("%+v, %v; want a failed build", got, err)
		}
	})
}
