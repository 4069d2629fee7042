package templates_test

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func wantKind(t *testing.T, err, kind error, text string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %q", err, kind, text)
	}
}

func finishInstall(t *testing.T, c *servertest.Cluster, failure string) string {
	t.Helper()
	id := newest(t, c, "builtin/desktop").ID
	c.Node.FinishBuild(id, "sha256:d", failure)
	if _, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: id}); err != nil {
		t.Fatal(err)
	}
	return id
}

func TestFirstUseInstalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		before := len(c.Node.Requests())
		create := func() error {
			_, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Template: "desktop", Timeout: time.Minute})
			return err
		}
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() { wantKind(t, create(), errdefs.ErrUnavailable, "takes about") })
		}
		all.Wait()
		if _, _, err := c.Templates.Install(t.Context(), "desktop", templates.InstallSpec{}); err != nil || len(c.Node.Requests()) != before+1 {
			t.Fatalf("got %v and %d builds, want one", err, len(c.Node.Requests())-before)
		}
		finishInstall(t, c, "no network")
		wantKind(t, create(), errdefs.ErrConflict, "no network")
		<-time.After(5 * time.Minute)
		c.Join(t, c.Node)
		wantKind(t, create(), errdefs.ErrUnavailable, "being built")
		finishInstall(t, c, "")
		if err := create(); err != nil {
			t.Error(err)
		}
	})
}

func TestOwnTemplateWinsOnlyInItsProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	user := templates.WithRole(t.Context(), types.KeySandboxes)
	tenant, own := types.Confined(user, "other", false), types.InProject(user, "")
	_, _, err := c.Templates.ResolveOrInstall(tenant, "desktop")
	wantKind(t, err, errdefs.ErrUnavailable, "being built")
	installed := finishInstall(t, c, "")
	wantKind(t, c.Templates.DeleteTemplate(own, "builtin/desktop"), errdefs.ErrDenied, "built in")
	if _, _, err := c.Templates.AnnounceBuild(own, templates.BuildSpec{Name: "desktop"}); err != nil {
		t.Error(err)
	}
	built := servertest.MustBuild(t, c, "desktop", "sha256:e")
	if _, b, err := c.Templates.ResolveOrInstall(own, "desktop"); b.ID != built.ID {
		t.Errorf("its project got %s, %v", b.ID, err)
	}
	if _, b, err := c.Templates.ResolveOrInstall(tenant, "desktop"); b.ID != installed {
		t.Errorf("another project got %s, %v", b.ID, err)
	}
}

func TestInstallErrors(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, _, err := c.Templates.Install(t.Context(), "typo", templates.InstallSpec{})
	wantKind(t, err, errdefs.ErrNotFound, "typo")
	_, _, err = c.Templates.Install(t.Context(), "code-interpreter-v1", templates.InstallSpec{Options: []string{"cobol"}})
	wantKind(t, err, errdefs.ErrInvalid, "java")
}

func TestStageCannotReadHost(t *testing.T) {
	r := servertest.RecipeFrom("a")
	r.By, r.Steps = types.KeyAdmin, []recipe.Step{{Type: recipe.Stage, Args: []string{"0", "dir:" + t.TempDir()}}, {Type: recipe.Stage, Args: []string{"1"}}}
	_, _, err := servertest.NewCluster(t, nil).Templates.BuildTemplate(t.Context(), templates.BuildSpec{Name: "x", Recipe: r})
	wantKind(t, err, errdefs.ErrDenied, "path on a host")
}

// Users add packages to the default template of an SDK by extending it under the same name.
func TestOwnTemplateExtendsItsNamesake(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	spec := templates.BuildSpec{Name: "desktop", Recipe: templates.Recipe{FromTemplate: "desktop"}}
	_, _, err := c.Templates.BuildTemplate(t.Context(), spec)
	wantKind(t, err, errdefs.ErrUnavailable, "for its first use")
	installed := finishInstall(t, c, "")
	wantBuild := func(when, id string) {
		t.Helper()
		if _, b, err := c.Templates.ResolveOrInstall(t.Context(), "desktop"); b.ID != id {
			t.Errorf("%s: got build %q, %v; want %s", when, b.ID, err, id)
		}
	}
	wantBuild("after a failed build", installed)
	_, own, err := c.Templates.BuildTemplate(t.Context(), spec)
	if want := newest(t, c, "builtin/desktop").Resources; err != nil || own.Resources != want {
		t.Fatalf("got size %+v, %v; want %+v", own.Resources, err, want)
	}
	wantBuild("during the build", installed)
	c.Node.FinishBuild(own.ID, "sha256:e", "")
	if _, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: own.ID}); err != nil {
		t.Fatal(err)
	}
	wantBuild("after the build", own.ID)
}

func TestResumeTools(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	want := func(when string, building, another bool) {
		t.Helper()
		before := newest(t, c, "base").ID
		got, err := c.Templates.ResumeTools(t.Context(), "base")
		if started := newest(t, c, "base").ID != before; err != nil || got != building || started != another {
			t.Fatalf("%s: building %t, new build %t, %v; want %t, %t", when, got, started, err, building, another)
		}
	}
	finish := func(failure string) {
		t.Helper()
		id := newest(t, c, "base").ID
		c.Node.FinishBuild(id, "sha256:d", failure)
		if _, err := c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: id}); err != nil {
			t.Fatal(err)
		}
	}
	want("never started", false, false)
	if _, _, err := c.Templates.AddTools(t.Context(), "base", templates.InstallSpec{}); err != nil {
		t.Fatal(err)
	}
	want("running", true, false)
	finish("the node is shutting down")
	want("interrupted", true, true)
	finish("")
	want("ready", false, false)
}

// An update of the guest agent is such a build.
func TestBuildOnOwnBuildRetainsTheLimit(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	first := templates.BuildSpec{Name: "builtin/desktop", MaxResources: types.Resources{MemoryBytes: 1 << 30}, Recipe: servertest.RecipeFrom("a")}
	tpl, old, err := c.Templates.BuildTemplate(t.Context(), first)
	if err != nil {
		t.Fatal(err)
	}
	finishInstall(t, c, "")
	update := templates.BuildSpec{Name: string(tpl.ID) + ":default", Recipe: templates.Recipe{FromTemplate: string(tpl.ID) + ":" + old.ID, Bare: true}}
	if _, _, err := c.Templates.BuildTemplate(t.Context(), update); err != nil {
		t.Fatal(err)
	}
	id := finishInstall(t, c, "")
	if _, b, err := c.Templates.ResolveBuild(t.Context(), "desktop"); err != nil || b.ID != id || id == old.ID || b.MaxResources != old.MaxResources {
		t.Errorf("got %+v, %v; want a new build with the limit %+v", b, err, old.MaxResources)
	}
}
