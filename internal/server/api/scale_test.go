package api_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// populated returns a server with the given numbers of projects and users, and a key for each user. Each user is a member
// of one project, and consecutive users are in different ones.
func populated(b *testing.B, projects, users int) (*servertest.Cluster, []string) {
	b.Helper()
	c := servertest.NewCluster(b, nil)
	st := c.Records
	name := func(i int) types.Project { return types.Project("project" + strconv.Itoa(i)) }
	var g errgroup.Group
	g.SetLimit(64)
	for i := range projects {
		g.Go(func() error { return st.CreateProject(b.Context(), types.ProjectRecord{Name: name(i)}) })
	}
	if err := g.Wait(); err != nil {
		b.Fatal(err)
	}
	secrets := make([]string, users)
	for i := range users {
		g.Go(func() error {
			p := name(i % projects)
			u := types.User{UserRef: types.UserRef{Name: fmt.Sprintf("user%d", i), ID: strconv.Itoa(i)}, Projects: map[types.Project]types.UserRole{p: types.UserMember}}
			if err := st.CreateUser(b.Context(), u); err != nil {
				return err
			}
			k, err := auth.NewKey()
			if err != nil {
				return err
			}
			secrets[i] = k.Secret
			_, err = st.CreateKey(b.Context(), store.Key{Name: "own", Hash: k.Hash, Hint: k.Hint, Role: types.KeySandboxes, Project: p, User: u.UserRef})
			return err
		})
	}
	if err := g.Wait(); err != nil {
		b.Fatal(err)
	}
	c.Restart(b, nil)
	c.Join(b, c.Node)
	return c, secrets
}

// BenchmarkManyUsers creates and lists sandboxes on a server with one user, and on one with 10,000 in 1,000 projects that each have a sandbox, in turn. The
// figures are medians.
func BenchmarkManyUsers(b *testing.B) {
	var servers [2]*caller
	for i, size := range [2][2]int{{1, 1}, {1000, 10_000}} {
		c, secrets := populated(b, size[0], size[1])
		servers[i] = &caller{handler: api.New(api.Config{Server: c.Server, Auth: c.Keys(), Log: slog.New(slog.DiscardHandler)})}
		for _, servers[i].key = range secrets[:size[0]] {
			if w := servers[i].do("POST", "/v1/sandboxes", `{"template":"base"}`); w.Code != http.StatusCreated {
				b.Fatalf("%d %s", w.Code, w.Body)
			}
		}
	}
	var took [2][2][]time.Duration // by operation and server
	timed := func(op, srv int, method, target, body string, want int) string {
		began := time.Now()
		w := servers[srv].do(method, target, body)
		took[op][srv] = append(took[op][srv], time.Since(began))
		if w.Code != want {
			b.Fatalf("%s %s: %d %s", method, target, w.Code, w.Body)
		}
		return w.Body.String()
	}
	for b.Loop() {
		for srv := range servers {
			made := timed(0, srv, "POST", "/v1/sandboxes", `{"template":"base"}`, http.StatusCreated)
			timed(1, srv, "GET", "/v1/sandboxes", "", http.StatusOK)
			servers[srv].do("DELETE", "/v1/sandboxes/"+made[len(`{"id":"`):][:20], "")
		}
	}
	for op, name := range []string{"create", "list"} {
		var median [2]time.Duration
		for srv := range servers {
			slices.Sort(took[op][srv])
			median[srv] = took[op][srv][len(took[op][srv])/2]
			b.ReportMetric(float64(median[srv].Nanoseconds())/1000, fmt.Sprintf("us/%s-%s", name, []string{"empty", "full"}[srv]))
		}
		b.ReportMetric(float64(median[1])/float64(median[0]), name+"-ratio")
	}
}

// BenchmarkPermissionOfMany is BenchmarkPermission on a server with 10,000 users in 1,000 projects.
func BenchmarkPermissionOfMany(b *testing.B) {
	c, secrets := populated(b, 1000, 10_000)
	check := api.Check(c.Server, c.Keys(), secrets[0], "POST /v2/sandboxes")
	for b.Loop() {
		if err := check(); err != nil {
			b.Fatal(err)
		}
	}
}
