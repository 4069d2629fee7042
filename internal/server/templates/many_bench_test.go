package templates_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// BenchmarkLookups alternates between projects of 100 and of 100,000 templates in real stores, and reports the ratios of the median times.
func BenchmarkLookups(b *testing.B) {
	few, many := lookups(b, clusterWith(b, 100)), lookups(b, clusterWith(b, 100_000))
	took := [2]map[string][]time.Duration{{}, {}}
	for b.Loop() {
		for name := range few {
			for _, i := range rand.Perm(2) {
				began := time.Now()
				if err := []func() error{few[name], many[name]}[i](); err != nil {
					b.Fatal(err)
				}
				took[i][name] = append(took[i][name], time.Since(began))
			}
		}
	}
	median := func(all []time.Duration) float64 { return slices.Sorted(slices.Values(all))[len(all)/2].Seconds() }
	for name := range few {
		b.ReportMetric(median(took[1][name])/median(took[0][name]), "ratio/"+name)
	}
}

// clusterWith returns a cluster that has count templates during a build.
func clusterWith(b *testing.B, count int) *servertest.Cluster {
	b.Helper()
	st, err := store.Open(context.WithoutCancel(b.Context()), store.Config{Dir: b.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = st.Close() })
	var writes errgroup.Group
	writes.SetLimit(256)
	for i := range count - 2 {
		build := types.Build{
			ID: templates.NewBuildID(), State: types.BuildReady, ImageDigest: fmt.Sprintf("sha256:%064x", i), ImageBytes: 1 << 30, Config: &types.ImageConfig{},
			Parts: map[string]int64{"base": 1000 << 20, fmt.Sprintf("%032x", i): 24 << 20},
		}
		writes.Go(func() error {
			return st.CreateTemplate(b.Context(), types.Template{
				ID: types.NewTemplateID(), Kind: types.TemplateBuilt, Names: []string{fmt.Sprint("task-", i)}, Builds: []types.Build{build},
				Tags: types.Tags{types.DefaultTag: {BuildID: build.ID}},
			})
		})
	}
	if err := writes.Wait(); err != nil {
		b.Fatal(err)
	}
	before, began := heapMiB(), time.Now()
	c := servertest.NewCluster(b, func(cfg *server.Config) { cfg.Templates = st })
	b.Logf("%d templates: the server starts in %v, with %d MiB", count, time.Since(began), heapMiB()-before)
	servertest.MustBuild(b, c, "app", "sha256:1")
	return c
}

func heapMiB() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc >> 20)
}
