package api_test

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// keyWithQuotas returns the key of a user who has a quota, in a project that has one.
func keyWithQuotas(b *testing.B, c *servertest.Cluster) string {
	b.Helper()
	c.KeyIn(b, "course", types.KeyViewer)
	much, often := int64(1<<40), int64(100_000)
	quota := projects.QuotaChange{Sandboxes: &much, MemoryBytes: &much, CreatesPerMinute: &often}
	if _, err := c.Projects.SetQuota(b.Context(), "course", quota); err != nil {
		b.Fatal(err)
	}
	u, _, err := c.Users.Create(b.Context(), users.Request{Name: "ada", Role: "member", Project: "course"})
	if err != nil {
		b.Fatal(err)
	}
	if _, err := c.Users.SetQuota(b.Context(), "ada", users.QuotaChange(quota)); err != nil {
		b.Fatal(err)
	}
	_, secret, err := c.Keys().CreateKey(b.Context(), apikeys.KeyRequest{Name: "ada's", Role: types.KeySandboxes, Project: "course", User: u.UserRef})
	if err != nil {
		b.Fatal(err)
	}
	return secret
}

// BenchmarkCreateGoverned alternates creates with a cluster key, with an audit log added, and as a user with a role and a quota in a
// project with a quota. It prints the overhead of the last two.
func BenchmarkCreateGoverned(b *testing.B) {
	c := servertest.NewCluster(b, nil)
	plain, recorded, key := c.Handler(), audited(b, c), c.Key(b)
	ways := []struct {
		name string
		as   http.Handler
		key  string
		took []float64
	}{{"plain", plain, key, nil}, {"audit", recorded, key, nil}, {"all", recorded, keyWithQuotas(b, c), nil}}
	for b.Loop() {
		for i := range ways {
			way := &ways[i]
			r := httptest.NewRequest(http.MethodPost, "/v2/sandboxes", strings.NewReader(`{"templateID":"base","timeout":300}`))
			r.Header.Set("X-Api-Key", way.key)
			w := httptest.NewRecorder()
			began := time.Now()
			way.as.ServeHTTP(w, r)
			way.took = append(way.took, time.Since(began).Seconds())
			if w.Code != http.StatusCreated {
				b.Fatal(w.Body)
			}
		}
	}
	var without float64
	for i, way := range ways {
		slices.Sort(way.took)
		median := way.took[len(way.took)/2]
		if i == 0 {
			without = median
			b.ReportMetric(median*1e6, "us-p50-"+way.name)
			continue
		}
		b.ReportMetric((median-without)*1e6, "us-more-p50-"+way.name)
		b.ReportMetric(median/without, "ratio-p50-"+way.name)
	}
}
