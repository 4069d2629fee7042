package api_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// BenchmarkManyVolumes lists 10,000 volumes. The target is 100 ms.
func BenchmarkManyVolumes(b *testing.B) {
	c := servertest.NewCluster(b, nil)
	const many = 10_000
	var g errgroup.Group
	g.SetLimit(64)
	for i := range many {
		g.Go(func() error {
			return c.Records.CreateVolume(b.Context(), types.Volume{ID: types.NewVolumeID(), Name: fmt.Sprintf("volume-%05d", i), Class: "local", Node: "aaaaaa"})
		})
	}
	if err := g.Wait(); err != nil {
		b.Fatal(err)
	}
	c.Restart(b, nil)
	c.Join(b, c.Node)
	a := &caller{handler: c.Handler(), key: c.Key(b)}
	for b.Loop() {
		if w := a.do("GET", "/v1/volumes", ""); w.Code != http.StatusOK || strings.Count(w.Body.String(), `"class"`) != many {
			b.Fatalf("%d, %d bytes", w.Code, w.Body.Len())
		}
	}
}
