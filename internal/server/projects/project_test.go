package projects_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// TestSandboxesStayInTheirProject checks that every way to create a sandbox assigns it to the caller's project, also after a server
// restart.
func TestSandboxesStayInTheirProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.KeyIn(t, "course", types.KeyAdmin)
	ctx := types.InProject(t.Context(), "course")
	ask := sandboxes.CreateRequest{Timeout: time.Minute, IdempotencyKey: "once", Caller: "key1"}
	box, err := c.Sandboxes.Create(ctx, ask)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := c.Sandboxes.Create(ctx, ask); err != nil || again.ID != box.ID {
		t.Errorf("the same request again: %s, %v; want %s", again.ID, err, box.ID)
	}
	if other, err := c.Sandboxes.Create(types.InProject(t.Context(), ""), ask); err != nil || other.ID == box.ID || other.Project != "" {
		t.Errorf("the same request in another project: %s of %s, %v", other.ID, other.Project, err)
	}
	forks, err := c.Sandboxes.Fork(ctx, box.ID, sandboxes.ForkRequest{Count: 2, Timeout: time.Minute})
	if err != nil || forks[0].Err != nil || forks[1].Sandbox.Project != "course" {
		t.Fatalf("%+v, %v", forks, err)
	}
	if _, err := c.Sandboxes.Pause(ctx, box.ID, ""); err != nil {
		t.Fatal(err)
	}
	c.Restart(t, nil)
	c.Join(t, c.Node)
	for name, want := range map[types.Project]int{"course": 3, "": 1, "other": 0} {
		page, err := c.Sandboxes.List(types.InProject(t.Context(), name), sandboxes.ListQuery{})
		if err != nil || len(page.Sandboxes) != want {
			t.Errorf("%s: %d sandboxes, %v; want %d", name, len(page.Sandboxes), err, want)
		}
	}
	if woken, err := c.Sandboxes.Resume(ctx, box.ID, sandboxes.ConnectRequest{Timeout: time.Minute}); err != nil || woken.Project != "course" {
		t.Errorf("resumed: %+v, %v", woken, err)
	}
}

// TestDeleteProject checks that only empty projects can be deleted.
func TestDeleteProject(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if _, err := c.Projects.Create(t.Context(), "course", "", ""); err != nil {
		t.Fatal(err)
	}
	ctx := types.InProject(t.Context(), "course")
	box, err := c.Sandboxes.Create(ctx, sandboxes.CreateRequest{Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	key, _, err := c.APIKeys.CreateKey(ctx, apikeys.KeyRequest{Name: "a", Role: types.KeyAdmin})
	if err != nil {
		t.Fatal(err)
	}
	snapshot, err := c.Sandboxes.CreateSnapshot(ctx, box.ID, sandboxes.SnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		want string
		then func() error
	}{
		{"1 sandbox, 1 snapshot and 1 key", func() error { return c.Sandboxes.Kill(ctx, box.ID) }},
		{"1 snapshot and 1 key", func() error { return c.Templates.DeleteSnapshot(ctx, snapshot.ID()) }},
		{"still holds 1 key:", func() error { return c.APIKeys.RevokeKey(ctx, key.ID) }},
	} {
		if err := c.Projects.Delete(t.Context(), "course"); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), step.want) {
			t.Errorf("%v; want ErrConflict that names %s", err, step.want)
		}
		if err := step.then(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Projects.Delete(t.Context(), "course"); err != nil {
		t.Error(err)
	}
	if err := c.Projects.Delete(t.Context(), "default"); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("delete default: %v", err)
	}
	if err := c.Projects.Check(t.Context(), "course"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("deleted project: %v, want ErrNotFound", err)
	}
}

// TestKeyDescendantsAcrossProjects revokes a key with descendants in several projects. Its owner revokes them all, and a project's administrator only
// that project's.
func TestKeyDescendantsAcrossProjects(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Key(t) // a key that is not revoked
	key := func(p types.Project, by ...string) string {
		t.Helper()
		k, _, err := c.APIKeys.CreateKey(types.InProject(t.Context(), p), apikeys.KeyRequest{Name: "k", Role: types.KeyAdmin, Ancestors: by})
		if err != nil {
			t.Fatal(err)
		}
		return k.ID
	}
	c.AddProjects(t, "course", "lab")
	first := key("")
	course := key("course", first)
	second := key("course", first, course)
	lab := key("lab", first)
	in := types.InProject(t.Context(), "course")
	if k, made, err := c.APIKeys.GetKey(in, course); err != nil || len(k.Ancestors) != 0 || len(made.Keys) != 1 || made.Keys[0].ID != second {
		t.Errorf("key %+v has descendants %+v, %v; want only the second key and no ancestors", k, made, err)
	}
	for _, other := range []string{first, lab} {
		if _, _, err := c.APIKeys.GetKey(in, other); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("key of another project: %v", err)
		}
		if _, err := c.APIKeys.RevokeWithDescendants(in, other); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("revoking another project's key: %v, want ErrNotFound", err)
		}
	}
	ended, err := c.APIKeys.RevokeWithDescendants(types.InProject(t.Context(), ""), first)
	if err != nil || len(ended.Keys) != 4 {
		t.Errorf("%+v, %v; want all four keys revoked", ended, err)
	}
}

// TestUploadsAreScopedToProject checks that two projects that upload different files under the same client-chosen hash each build with their own.
func TestUploadsAreScopedToProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		servertest.Run(t, c)
		spec := templates.BuildSpec{Name: "tools", Recipe: servertest.RecipeFrom("a")}
		spec.Steps = []recipe.Step{servertest.CopyStep("abc")}
		seen := make(map[string]bool)
		for _, p := range []types.Project{"", "course", "lab"} {
			c.KeyIn(t, p, types.KeyAdmin)
			ctx := types.InProject(t.Context(), p)
			if _, _, err := c.Templates.BuildTemplate(ctx, spec); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "the files abc are not on the server") {
				t.Errorf("%s: build with another project's files: %v", p, err)
			}
			link := c.Templates.SignUpload(ctx, "abc", "", time.Now())
			if _, err := c.Templates.PutUpload(link, -1, strings.NewReader("of "+p.String())); err != nil {
				t.Fatal(err)
			}
			if up, err := c.Templates.GetUpload(ctx, "abc"); err != nil || !up.Complete || up.Hash != "abc" {
				t.Errorf("%s: %+v, %v", p, up, err)
			}
			if _, _, err := c.Templates.BuildTemplate(ctx, spec); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			asked := c.Node.Requests()[len(c.Node.Requests())-1]
			hash := asked.GetSteps()[0].GetFilesHash()
			if data, _ := c.Node.File(hash); data != "of "+p.String() || seen[hash] || asked.GetCache() != string(p) {
				t.Errorf("%s builds with %q from %s in cache %q", p, data, hash, asked.GetCache())
			}
			seen[hash] = true
		}
	})
}

// TestProjectsAtRandom runs random operations in three projects, also on each other's sandboxes. Each project must see only its own.
func TestProjectsAtRandom(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	random := rand.New(rand.NewPCG(3, 4))
	projects := []types.Project{"", "course", "lab"}
	has := make(map[types.Project][]types.SandboxID)
	for step := range 600 {
		by, of := projects[random.IntN(3)], projects[random.IntN(3)]
		ctx := types.InProject(t.Context(), by)
		var id types.SandboxID
		if n := len(has[of]); n > 0 {
			id = has[of][random.IntN(n)]
		}
		var err error
		switch op := random.IntN(5); {
		case op == 0 || id == "":
			var box types.Sandbox
			if box, err = c.Sandboxes.Create(ctx, sandboxes.CreateRequest{Timeout: time.Minute}); err != nil {
				t.Fatal(err)
			}
			has[by] = append(has[by], box.ID)
			continue
		case op == 1:
			var forks []sandboxes.Fork
			if forks, err = c.Sandboxes.Fork(ctx, id, sandboxes.ForkRequest{Count: 1, Timeout: time.Minute}); err == nil {
				has[by] = append(has[by], forks[0].Sandbox.ID)
			}
		case op == 2:
			if err = c.Sandboxes.Kill(ctx, id); err == nil {
				has[of] = slices.DeleteFunc(has[of], func(one types.SandboxID) bool { return one == id })
			}
		case op == 3:
			if _, err = c.Sandboxes.Pause(ctx, id, ""); err == nil {
				_, err = c.Sandboxes.Resume(ctx, id, sandboxes.ConnectRequest{Timeout: time.Minute})
			}
		default:
			_, err = c.Sandboxes.Get(ctx, id)
		}
		if by == of && err != nil || by != of && (!errors.Is(err, errdefs.ErrNotFound) || err.Error() != cluster.NotFound(id).Error()) {
			t.Fatalf("step %d: project %s accessed a sandbox of %s: %v", step, by, of, err)
		}
	}
	for _, p := range projects {
		page, err := c.Sandboxes.List(types.InProject(t.Context(), p), sandboxes.ListQuery{Limit: cluster.MaxPage})
		var listed []types.SandboxID
		for _, box := range page.Sandboxes {
			listed = append(listed, box.ID)
		}
		slices.Sort(listed)
		slices.Sort(has[p])
		if diff := cmp.Diff(has[p], listed); err != nil || diff != "" || page.Running != len(has[p]) {
			t.Errorf("%s: %v, %d running:\n%s", p, err, page.Running, diff)
		}
	}
}

// TestNameThatIsAnotherProjectsID checks that another project's template ID is an ordinary name to a caller who cannot see that template.
func TestNameThatIsAnotherProjectsID(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, p := range []types.Project{"course", "lab"} {
		c.KeyIn(t, p, types.KeyAdmin)
	}
	theirs, _, err := c.Templates.AnnounceBuild(types.InProject(t.Context(), "course"), templates.BuildSpec{Name: "app"})
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range []types.Project{"", "lab"} {
		ctx, cancel := context.WithTimeout(types.InProject(t.Context(), p), 10*time.Second)
		defer cancel()
		var first types.TemplateID
		for range 2 {
			own, _, err := c.Templates.AnnounceBuild(ctx, templates.BuildSpec{Name: string(theirs.ID)})
			if err != nil || own.ID == theirs.ID || own.Project != p || first != "" && own.ID != first {
				t.Fatalf("in %s: %+v, %v", p, own, err)
			}
			first = own.ID
		}
		if got, err := c.Templates.GetTemplate(ctx, string(theirs.ID)); err != nil || got.ID != first {
			t.Errorf("in %s the name finds %s, %v; want %s", p, got.ID, err, first)
		}
	}
}

func TestNewProjectInheritsNoUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		course := types.InProject(t.Context(), "course")
		check := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		made := func(ctx context.Context) (n int64) {
			check(nil, c.Projects.FlushUsage(ctx))
			all, err := c.Projects.Usage(ctx, types.UsageDay, time.Time{}, time.Now().Add(time.Hour))
			check(nil, err)
			for _, u := range all {
				n += u.Made
			}
			return n
		}
		synctest.Wait() // usage counts once the server runs
		for round := range int64(3) {
			check(c.Projects.Create(t.Context(), "course", "", ""))
			if own, all := made(course), made(t.Context()); own != 0 || all != round {
				t.Errorf("after %d deletions, the project has %d creates, and the cluster %d", round, own, all)
			}
			box, err := c.Sandboxes.Create(course, servertest.MinuteRequest())
			check(nil, errors.Join(err, c.Sandboxes.Kill(course, box.ID), c.Projects.Delete(t.Context(), "course")))
		}
	})
}
