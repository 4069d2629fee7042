package templates_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func TestBuild(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	spec := templates.BuildSpec{Name: "Tools", Recipe: templates.Recipe{
		Sources: []string{"docker.io/library/debian:12"}, RegistryPassword: "hush",
	}}
	tpl, built, err := c.Templates.BuildTemplate(t.Context(), spec)
	if err != nil {
		t.Fatal(err)
	}
	req := servertest.MinuteRequest()
	req.Template = "tools"
	if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("create while it is being built: %v", err)
	}
	b, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: built.ID, Offset: 0, Wait: 0})
	if err != nil || b.State != types.BuildBuilding || len(b.Entries) != 1 {
		t.Errorf("%+v, %v", b, err)
	}
	c.Node.FinishBuild(built.ID, "sha256:70015", "")
	if b, err = c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: built.ID, Offset: 1, Wait: time.Second}); err != nil || b.State != types.BuildReady || len(b.Entries) != 1 {
		t.Errorf("%+v, %v", b, err)
	}
	servertest.MustCreate(t, c, req)

	same, again, err := c.Templates.BuildTemplate(t.Context(), spec)
	if err != nil || same.ID != tpl.ID || again.ID == built.ID {
		t.Fatalf("rebuilt as %s, %v", same.ID, err)
	}
	servertest.MustCreate(t, c, req) // uses the previous build's image
	c.Node.FinishBuild(again.ID, "", "no such image")
	if b, err = c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: again.ID, Offset: 0, Wait: 0}); err != nil || b.State != types.BuildFailed {
		t.Errorf("%+v, %v", b, err)
	}
	got, err := c.Templates.GetTemplate(t.Context(), "tools")
	if err != nil || got.Builds[0].Error != "no such image" || got.Tags[types.DefaultTag].BuildID != built.ID {
		t.Errorf("%+v, %v", got, err)
	}
	if err := c.Templates.DeleteTemplate(t.Context(), "tools"); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"sha256:70015"}, c.Node.Removed()); diff != "" {
		t.Error(diff)
	}
	if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
	if err := c.Templates.DeleteTemplate(t.Context(), "base"); !errors.Is(err, errdefs.ErrConflict) {
		t.Error(err)
	}
	if _, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: "nope", Offset: 0, Wait: 0}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
}

// TestLatestRequestedBuildWinsTag finishes the earlier of two concurrent builds last.
func TestLatestRequestedBuildWinsTag(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("debian:12")}
	_, first, err := c.Templates.BuildTemplate(t.Context(), spec)
	if err != nil {
		t.Fatal(err)
	}
	_, second, err := c.Templates.BuildTemplate(t.Context(), spec)
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{second.ID, first.ID} {
		c.Node.FinishBuild(id, "sha256:"+id, "")
		if b, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: id, Offset: 1, Wait: time.Second}); err != nil || b.State != types.BuildReady {
			t.Fatalf("%+v, %v", b, err)
		}
	}
	if got, err := c.Templates.GetTemplate(t.Context(), "tools"); err != nil || got.Tags[types.DefaultTag].BuildID != second.ID {
		t.Errorf("tag points to %s, %v; want the last requested build, %s", got.Tags[types.DefaultTag].BuildID, err, second.ID)
	}
}

func TestBuildRejectsInvalidSpecs(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	tests := []struct {
		spec templates.BuildSpec
		kind error
	}{
		{templates.BuildSpec{Name: "x"}, errdefs.ErrInvalid},
		{templates.BuildSpec{Name: "", Recipe: servertest.RecipeFrom("debian:bookworm")}, errdefs.ErrInvalid},
		{templates.BuildSpec{Name: "x", Recipe: servertest.RecipeFrom("")}, errdefs.ErrInvalid},
		{templates.BuildSpec{Name: "x", Recipe: servertest.RecipeFrom("a\nb")}, errdefs.ErrInvalid},
		{templates.BuildSpec{Name: "x", Tags: []string{"-"}, Recipe: servertest.RecipeFrom("a")}, errdefs.ErrInvalid},
		{templates.BuildSpec{Name: "x", Recipe: servertest.RecipeFrom("a"), Resources: types.Resources{MilliCPU: 1}}, errdefs.ErrInvalid},
	}
	for _, tt := range tests {
		if _, _, err := c.Templates.BuildTemplate(t.Context(), tt.spec); !errors.Is(err, tt.kind) {
			t.Errorf("%+v: %v", tt.spec, err)
		}
	}
}

func TestEnsureTemplate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	spec := templates.BuildSpec{Name: "base", Recipe: servertest.RecipeFrom("debian:bookworm")}
	got, b, err := c.Templates.EnsureTemplate(t.Context(), spec)
	if err != nil || b.State != types.BuildReady || got.ID != servertest.BaseID {
		t.Errorf("with the image present: %+v, %v", got, err)
	}
	// The node has lost its images.
	c.Restart(t, nil)
	c.Agents.Set("aaaaaa", c.Node)
	_, err = c.Nodes.Register(t.Context(), &nodev1.RegisterRequest{
		Level: int32(types.CurrentLevel), NodeId: "aaaaaa", Capacity: nil, Engines: []*nodev1.Engine{{Name: "gvisor"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	got, b, err = c.Templates.EnsureTemplate(t.Context(), spec)
	if err != nil || b.State != types.BuildBuilding || got.ID != servertest.BaseID {
		t.Errorf("with the image missing: %+v, %v", got, err)
	}
}

// TestEnsureTemplateWaitsForNodes checks that a restarted server does not rebuild the default template when the node that has it registers
// late.
func TestEnsureTemplateWaitsForNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
		other.SetImages()
		c.Join(t, other)
		c.Restart(t, nil)
		c.Join(t, other)
		var joining sync.WaitGroup
		defer joining.Wait()
		joining.Go(func() {
			servertest.Sleep(time.Second)
			c.Join(t, c.Node)
		})
		_, b, err := c.Templates.EnsureTemplate(t.Context(), templates.BuildSpec{Name: "base", Recipe: servertest.RecipeFrom("debian:bookworm")})
		if err != nil || b.State != types.BuildReady || len(other.Requests()) > 0 {
			t.Errorf("%+v, %v, built by the other node: %d", b, err, len(other.Requests()))
		}
	})
}

// Run completes builds that no client polls, and resumes those that a server restart interrupted.
func TestRunFollowsBuilds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- c.Run(ctx) }()
		tpl, built, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("dir:/tools")})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		cancel() // the server restarts
		if err := <-done; err != nil {
			t.Error(err)
		}
		c.Restart(t, nil)
		ctx, cancel = context.WithCancel(t.Context())
		go func() { done <- c.Run(ctx) }()
		servertest.Sleep(3 * time.Second) // no node has joined yet
		c.Join(t, c.Node)
		servertest.Sleep(3 * time.Second)
		if b := newest(t, c, "tools"); b.State != types.BuildBuilding {
			t.Fatalf("%+v", b)
		}
		c.Node.FinishBuild(built.ID, "sha256:70015", "")
		servertest.Sleep(3 * time.Second)
		if b := newest(t, c, string(tpl.ID)); b.State != types.BuildReady || b.ImageDigest != "sha256:70015" {
			t.Errorf("%+v", b)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// slowRecords returns a second after it has written.
type slowRecords struct{ *store.Store }

func (r slowRecords) UpdateTemplate(ctx context.Context, id types.TemplateID, change func(*types.Template) error) (types.Template, error) {
	t, err := r.Store.UpdateTemplate(ctx, id, change)
	servertest.Sleep(time.Second)
	return t, err
}

// TestBuildStartedDuringStartup checks that Run does not mistake a build that starts concurrently for a leftover from the previous process.
func TestBuildStartedDuringStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) {
			records, _ := cfg.Templates.(*store.Store)
			cfg.Templates = slowRecords{records}
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() {
			servertest.Sleep(time.Second / 2)
			done <- c.Run(ctx)
		}()
		_, built, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("dir:/tools")})
		if err != nil {
			t.Fatal(err)
		}
		servertest.Sleep(3 * time.Second)
		c.Node.FinishBuild(built.ID, "sha256:70015", "")
		servertest.Sleep(3 * time.Second)
		if b := newest(t, c, "tools"); b.State != types.BuildReady {
			t.Errorf("%+v", b)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// A build's secrets are never stored, so it fails if both its node and the server have lost it.
func TestBuildWithSecretsFailsAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, r := servertest.NewCluster(t, nil), servertest.RecipeFrom("a")
		r.Secrets = map[string]string{"token": "hunter2"}
		startBuild(t, c, "tools", r)
		c.Node.ForgetBuilds()
		c.Restart(t, nil)
		c.Join(t, c.Node)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- c.Run(ctx) }()
		servertest.Sleep(time.Minute)
		if b := newest(t, c, "tools"); b.State != types.BuildFailed || !strings.Contains(b.Error, "restarted") {
			t.Errorf("%+v", b)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func newest(t *testing.T, c *servertest.Cluster, ref string) types.Build {
	t.Helper()
	tpl, err := c.Templates.GetTemplate(t.Context(), ref)
	if err != nil || len(tpl.Builds) == 0 {
		t.Fatalf("%+v, %v", tpl, err)
	}
	return tpl.Builds[0]
}

func TestNewTemplateInheritsTheSizeOfItsBase(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, b, err := c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "small", Resources: types.Resources{MemoryBytes: 128 << 20}, Recipe: servertest.RecipeFrom("a")})
	if err != nil {
		t.Fatal(err)
	}
	c.Node.FinishBuild(b.ID, "sha256:1", "")
	if _, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID}); err != nil {
		t.Fatal(err)
	}
	_, b, err = c.Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "derived", Recipe: templates.Recipe{FromTemplate: "small"}})
	if err != nil || b.Resources.MemoryBytes != 128<<20 {
		t.Errorf("%+v, %v; want 128 MiB", b.Resources, err)
	}
}
