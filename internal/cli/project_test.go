package cli

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestProjects follows docs/how-to/projects-and-quotas.md: it creates a project, a key and a sandbox, and deletes all three.
func TestProjects(t *testing.T) {
	w := newWorld(t)
	r := w.do("project", "create", "course", "--description", "Winter term")
	if r.code != 0 || strings.TrimSpace(r.out) != "course" || !strings.Contains(r.err, "cloister key create NAME --role sandboxes --project course") {
		t.Fatalf("%+v", r)
	}
	var k client.CreatedKey
	if err := json.Unmarshal([]byte(w.must("key", "create", "ada", "--role", "sandboxes", "--project", "course", "-o", "json")), &k); err != nil || k.Project != "course" {
		t.Fatalf("%+v, %v", k, err)
	}
	admin := w.env
	w.env = append(slices.Clip(w.env), "E2B_API_KEY="+k.Secret)
	id := strings.TrimSpace(w.must("sandbox", "create"))
	if out := w.must("sandbox", "ls"); !strings.Contains(out, id) || strings.Contains(out, w.id) || strings.Contains(out, "PROJECT") {
		t.Errorf("sandbox list with the project key:\n%s", out)
	}
	if out := w.must("status"); !strings.Contains(out, "course") || !strings.Contains(out, "1 running") || strings.Contains(out, "nodes") {
		t.Errorf("status with the project key:\n%s", out)
	}
	if out := w.must("template", "ls"); !strings.Contains(out, "base") {
		t.Errorf("template list with the project key lacks base:\n%s", out)
	}
	if r := w.do("project", "ls"); r.code != exitDenied || !strings.Contains(r.err, "belongs to project course") {
		t.Errorf("project list with the project key: %+v; want it denied", r)
	}
	w.env = admin
	if out := w.must("sandbox", "ls"); strings.Contains(out, id) || !strings.Contains(out, w.id) {
		t.Errorf("sandbox list with the cluster key:\n%s", out)
	}
	if out := w.must("sandbox", "ls", "--project", "all"); !strings.Contains(out, id) || !strings.Contains(out, w.id) || !strings.Contains(out, "PROJECT") {
		t.Errorf("sandbox list of all projects:\n%s", out)
	}
	if r := w.do("project", "rm", "course"); r.code != exitConflict || !strings.Contains(r.err, "still holds 1 sandbox and 1 key") {
		t.Errorf("%+v", r)
	}
	w.env = append(slices.Clip(admin), "CLOISTER_PROJECT=course")
	w.must("sandbox", "kill", "--all")
	w.must("key", "revoke", "ada")
	w.must("project", "rm", "course")
	w.env = admin
	if out := w.must("project", "ls"); strings.Contains(out, "course") || !strings.Contains(out, "default") {
		t.Errorf("projects after the delete:\n%s", out)
	}
	w.must("sandbox", "show", w.id) // belongs to another project, so it remains
}

func TestProjectNames(t *testing.T) {
	w := newWorld(t)
	for _, name := range []string{"Data Team", "2nd", "all"} {
		if r := w.do("project", "create", name); r.code != exitUsage || !strings.Contains(r.err, name) {
			t.Errorf("%q: %+v", name, r)
		}
	}
	if r := w.do("sandbox", "ls", "--project", "nowhere"); r.code != exitNotFound || !strings.Contains(r.err, `project "nowhere" does not exist`) {
		t.Errorf("%+v", r)
	}
	w.cluster.KeyIn(t, "lab", types.KeyViewer)
	for _, typed := range [][]string{{"project", "show", ""}, {"sandbox", "ls", "--project", ""}} {
		if out := w.must(append([]string{"__complete"}, typed...)...); !strings.Contains(out, "lab\n") {
			t.Errorf("%q suggests %q", typed, out)
		}
	}
}

// TestEmptyProjectIsRejected checks that an empty --project is rejected instead of meaning "default".
func TestEmptyProjectIsRejected(t *testing.T) {
	w := newWorld(t)
	for _, args := range [][]string{{"sandbox", "kill", "--all", "--project", ""}, {"sandbox", "ls", "--project", " "}} {
		if got := w.do(args...); got.code != exitUsage || !strings.Contains(got.err, "must not be empty") {
			t.Errorf("%q: exit code %d, %s", args, got.code, got.err)
		}
	}
	if got := w.do("sandbox", "ls", "--project", "default\n"); got.code != 0 {
		t.Errorf("name with a trailing newline: exit code %d, %s", got.code, got.err)
	}
}
