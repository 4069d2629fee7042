package templates_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func startBuild(t *testing.T, c *servertest.Cluster, name string, r templates.Recipe) types.Build {
	t.Helper()
	_, b, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: name, Recipe: r})
	if err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return b
}

func storedRecipes(t *testing.T, c *servertest.Cluster) map[string][]byte {
	t.Helper()
	all, err := c.Records.Documents("build-recipes").List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// TestBuildOutlastsARestartOfItsNode polls as the SDKs do, which give up at the first error.
func TestBuildOutlastsARestartOfItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, r := servertest.NewRunningCluster(t), servertest.RecipeFrom("a")
		r.RegistryUsername, r.RegistryPassword = "ann", "hunter2"
		b := startBuild(t, c, "tools", r)
		poll := func(d time.Duration, want string) {
			t.Helper()
			for end := time.Now().Add(d); time.Now().Before(end); servertest.Sleep(time.Second) {
				if got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil || got.State != want {
					t.Fatalf("%+v, %v; want %s", got, err, want)
				}
			}
		}
		c.Node.Stopping = true
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		c.Node.FinishBuild(b.ID, "", "the node is shutting down")
		poll(2*time.Second, types.BuildBuilding)
		c.Agents.Set(c.Node.ID, nil)
		poll(20*time.Second, types.BuildBuilding)
		c.Node.Stopping = false
		c.Node.ForgetBuilds()
		c.Join(t, c.Node)
		poll(3*time.Second, types.BuildBuilding)
		if len(storedRecipes(t, c)) > 0 {
			t.Error("a recipe with a password is stored")
		}
		c.Node.FinishBuild(b.ID, "sha256:70015", "")
		poll(time.Second, types.BuildReady)
	})
}

func TestBuildWaitsForTheOnlyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		c.Node.Stopping = true
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		c.Agents.Set(c.Node.ID, nil)
		c.Nodes.NodeUnreachable(c.Node.ID)
		b := startBuild(t, c, "tools", servertest.RecipeFrom("a"))
		servertest.Sleep(20 * time.Second)
		c.Node.Stopping = false
		c.Join(t, c.Node)
		servertest.Advance(t, c, 2*time.Second, c.Node)
		c.Node.FinishBuild(b.ID, "sha256:70015", "")
		if servertest.Advance(t, c, 11*time.Second, c.Node); newest(t, c, "tools").State != types.BuildReady {
			t.Errorf("%+v", newest(t, c, "tools"))
		}
	})
}

func TestQueuedBuildsOutlastTheirServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		oneSlot := func(cfg *server.Config) { cfg.Limits.MaxBuilds = 1 }
		c := servertest.NewCluster(t, oneSlot)
		stop := servertest.RunServer(t, c.Server)
		before := len(c.Node.Requests())
		for i := range 5 {
			startBuild(t, c, fmt.Sprint("task-", i), servertest.RecipeFrom(fmt.Sprint("dir:/", i)))
		}
		stop()
		c.Restart(t, oneSlot)
		c.Join(t, c.Node)
		defer servertest.RunServer(t, c.Server)()
		for finished := before; finished < before+5; finished++ {
			servertest.Sleep(2 * time.Second)
			sent := c.Node.Requests()
			if running := len(sent) - finished; running < 1 || running > 2 {
				t.Fatalf("%d builds run after %d have finished", running, finished-before)
			}
			c.Node.FinishBuild(sent[finished].GetBuildId(), fmt.Sprint("sha256:7", finished), "")
		}
		servertest.Sleep(2 * time.Second)
		for i := range 5 {
			if b := newest(t, c, fmt.Sprint("task-", i)); b.State != types.BuildReady {
				t.Errorf("%+v", b)
			}
		}
		if left := storedRecipes(t, c); len(left) > 0 {
			t.Errorf("%d recipes remain", len(left))
		}
	})
}

// TestBuildThatKeepsCrashingItsNodeFails also restarts the server, which must not reset the count.
func TestBuildThatKeepsCrashingItsNodeFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		stop, before := servertest.RunServer(t, c.Server), len(c.Node.Requests())
		startBuild(t, c, "tools", servertest.RecipeFrom("a"))
		for range 5 {
			stop()
			c.Node.ForgetBuilds()
			c.Restart(t, nil)
			c.Join(t, c.Node)
			stop = servertest.RunServer(t, c.Server)
			servertest.Sleep(5 * time.Second)
		}
		defer stop()
		if b, runs := newest(t, c, "tools"), len(c.Node.Requests())-before; b.State != types.BuildFailed || !strings.Contains(b.Error, "restarted") || runs != 3 {
			t.Errorf("after %d runs: %+v", runs, b)
		}
	})
}

func TestNewLeaderFetchesUploads(t *testing.T) {
	oldDir := t.TempDir()
	if err := os.WriteFile(filepath.Join(oldDir, "abc"), []byte("archive"), 0o600); err != nil {
		t.Fatal(err)
	}
	fetch := func(ctx context.Context, name string) (io.ReadCloser, error) {
		w := httptest.NewRecorder()
		if templates.UploadHandler(oldDir).ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/uploads/"+name, nil)); w.Code != http.StatusOK {
			return nil, errdefs.ErrNotFound
		}
		return io.NopCloser(w.Body), nil
	}
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.FetchUpload = fetch })
		servertest.Run(t, c)
		spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")}
		spec.Steps = []recipe.Step{servertest.CopyStep("abc")}
		startBuild(t, c, spec.Name, spec.Recipe)
		if data, complete := c.Node.File("abc"); data != "archive" || !complete {
			t.Errorf("the node has %q", data)
		}
		c.AddProjects(t, "other")
		if _, _, err := c.Templates.BuildTemplate(types.InProject(t.Context(), "other"), spec); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("build of another project: %v", err)
		}
	})
}

// TestQueuedBuildIgnoresADeadNode has a build that no node can have, so the next server need not ask the one that is down.
func TestQueuedBuildIgnoresADeadNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		oneSlot := func(cfg *server.Config) { servertest.DefaultLimits(cfg); cfg.Limits.MaxBuilds = 1 }
		c, dead := servertest.NewCluster(t, oneSlot), servertest.NewNode("bbbbbb")
		stop := servertest.RunServer(t, c.Server)
		startBuild(t, c, "running", servertest.RecipeFrom("dir:/a"))
		queued := startBuild(t, c, "queued", servertest.RecipeFrom("dir:/b"))
		stop()
		c.Join(t, dead)
		c.Agents.Set(dead.ID, nil)
		c.Restart(t, oneSlot)
		c.Join(t, c.Node)
		defer servertest.RunServer(t, c.Server)()
		servertest.Advance(t, c, 20*time.Second, c.Node)
		if sent := c.Node.Requests(); sent[len(sent)-1].GetBuildId() != queued.ID {
			t.Errorf("the queued build has not started: %+v", newest(t, c, "queued"))
		}
	})
}

// TestLogContinuesInTheNextRun reads the log as the SDKs do, from the number of entries that they have.
func TestLogContinuesInTheNextRun(t *testing.T) {
	for name, newServer := range map[string]bool{"same server": false, "new server": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, nil)
				stop := servertest.RunServer(t, c.Server)
				b := startBuild(t, c, "tools", servertest.RecipeFrom("a"))
				var seen []string
				poll := func() {
					got, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID, Offset: int32(len(seen))})
					if err != nil {
						t.Fatal(err)
					}
					for _, e := range got.Entries {
						seen = append(seen, e.Message)
					}
				}
				c.Node.AppendLog(b.ID, "one", "two", "three", "four")
				poll()
				if c.Node.ForgetBuilds(); newServer {
					stop()
					c.Restart(t, nil)
					c.Join(t, c.Node)
					poll()
					servertest.RunServer(t, c.Server)
				}
				servertest.Sleep(15 * time.Second)
				c.Node.AppendLog(b.ID, "again")
				poll()
				if log := strings.Join(seen, "|"); !regexp.MustCompile(`four\|[^|]*starts again\|.*again$`).MatchString(log) {
					t.Errorf("log: %s", log)
				}
			})
		})
	}
}

func TestHoldAwaitsQueuedBuildsAndStartsNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.MaxBuilds = 1 })
		servertest.Run(t, c)
		idle, busy := func() bool { return false }, func() bool { return true }
		running := startBuild(t, c, "running", servertest.RecipeFrom("a"))
		queued := startBuild(t, c, "queued", servertest.RecipeFrom("b"))
		if c.Templates.Builds.Hold(idle) {
			t.Fatal("held with a queued build")
		}
		c.Node.FinishBuild(running.ID, "sha256:a1", "")
		servertest.Advance(t, c, time.Minute, c.Node)
		c.Node.FinishBuild(queued.ID, "sha256:b1", "")
		if c.Templates.Builds.Hold(busy) || !c.Templates.Builds.Hold(idle) {
			t.Fatal("want a hold only once the node is idle")
		}
		spec := templates.BuildSpec{Name: "late", Recipe: servertest.RecipeFrom("c")}
		if _, _, err := c.Templates.BuildTemplate(t.Context(), spec); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("a build during the hold: got %v, want ErrUnavailable", err)
		}
		c.Templates.Builds.Release()
		startBuild(t, c, "late", spec.Recipe)
	})
}
