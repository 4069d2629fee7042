package nodes_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// dedicatedCluster has the general node c.Node, and a node that is dedicated to the project evals.
func dedicatedCluster(t *testing.T) (*servertest.Cluster, *servertest.Node) {
	t.Helper()
	c, n := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
	n.ContainerProjects = []string{"evals"}
	c.KeyIn(t, "evals", types.KeyAdmin)
	c.Join(t, n)
	return c, n
}

// declare registers a node with a setting, and checks which projects it then serves.
func declare(t *testing.T, c *servertest.Cluster, n *servertest.Node, setting, want string) {
	t.Helper()
	n.ContainerProjects = strings.Fields(setting)
	c.Join(t, n)
	if got := servertest.MustGetNode(t, c, string(n.ID)).Projects.String(); got != want {
		t.Errorf("with the setting %q, the node serves %s, want %s", setting, got, want)
	}
}

func TestNodeCannotWidenItsDedication(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	n := c.Node
	declare(t, c, n, "a b", "a,b")
	declare(t, c, n, "", "a,b")
	declare(t, c, n, "a b default", "a,b")
	declare(t, c, n, "b default", "b")
	c.Restart(t, nil)
	declare(t, c, n, "a b", "b")
	declare(t, c, n, "", "b")
	if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); err == nil {
		t.Error("the node got a sandbox of another project")
	}
	_, err := c.Nodes.Register(n.AsCaller(t.Context()), &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: string(n.ID), Projects: []string{"default"}})
	if err == nil || !strings.Contains(err.Error(), "node allow") {
		t.Errorf("with only another project: got %v, want the remedy", err)
	}
}

func TestDedicationOfTheLastReleaseIsStored(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if err := c.Records.PutNode(t.Context(), types.Node{ID: c.Node.ID, Projects: types.Dedication{"evals"}}); err != nil {
		t.Fatal(err)
	}
	c.Restart(t, nil)
	declare(t, c, c.Node, "", "evals")
}

func TestServersOwnNodeFollowsItsSetting(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Node.OnServer = true
	declare(t, c, c.Node, "a", "a")
	declare(t, c, c.Node, "b", "b")
	declare(t, c, c.Node, "", "all projects")
}

// The server would send the node the project's secrets, or the checkpoint's key.
func TestReportCannotClaimDataOfOthers(t *testing.T) {
	c, n := dedicatedCluster(t)
	other := servertest.MustPause(t, c, servertest.MustCreate(t, c, servertest.MinuteRequest()).ID)
	for name, box := range map[string]types.Sandbox{
		"own":        {Project: "evals", State: types.StateRunning},
		"project":    {State: types.StateRunning},
		"checkpoint": {Project: "evals", State: types.StatePaused, Checkpoint: other.Checkpoint},
		"point":      {Project: "evals", State: types.StateRunning, RecoveryPoint: types.RecoveryPoint{Checkpoint: other.Checkpoint, At: time.Now()}},
	} {
		box.ID, box.Generation = types.NewSandboxID(n.ID), 1
		if err := c.ReportChanges(t, n, []*nodev1.Change{{Sequence: 1, Type: "started", Sandbox: wire.SandboxToWire(&box)}}); err != nil {
			t.Fatal(err)
		}
		if got := c.Cluster.Index.Has(box.ID); got != (name == "own") {
			t.Errorf("%s: indexed = %t", name, got)
		}
		if _, err := c.Cluster.IndexResponse(n.ID, wire.SandboxToWire(&box)); (err == nil) != (name == "own") {
			t.Errorf("%s in a response: %v", name, err)
		}
	}
}

func TestDedicatedNodeSuppliesNoOtherProject(t *testing.T) {
	c, n := dedicatedCluster(t)
	servertest.MustBuild(t, c, "private", "sha256:1")
	n.SetImages(servertest.BaseDigest, "sha256:1")
	c.Join(t, n)
	sibling := servertest.NewNode("cccccc")
	sibling.ContainerProjects = n.ContainerProjects
	c.Join(t, sibling)
	table := c.Cluster.Images
	for _, digest := range []string{servertest.BaseDigest, "sha256:1"} {
		if got := table.Peers(c.Node.ID, digest); len(got) > 0 {
			t.Errorf("the general node would fetch %s from %v", digest, got)
		}
		if table.BeginEviction(c.Node.ID, digest, 1) != nil {
			t.Errorf("the general node would evict the last usable copy of %s", digest)
		}
	}
	if got := table.Peers(sibling.ID, servertest.BaseDigest); len(got) != 2 {
		t.Errorf("a node of the same project has the sources %v, want both nodes", got)
	}
}

func TestBuildOfADedicatedNodeStaysInItsProjects(t *testing.T) {
	c, n := dedicatedCluster(t)
	evals := types.InProject(t.Context(), "evals")
	build := func(on *servertest.Node, name string, r templates.Recipe) string {
		t.Helper()
		made, b, err := c.Templates.BuildTemplate(evals, templates.BuildSpec{Name: name, Recipe: r})
		if err != nil {
			t.Fatal(err)
		}
		on.FinishBuild(b.ID, "sha256:"+name, "")
		if _, err := c.Templates.GetBuild(evals, templates.BuildQuery{ID: b.ID}); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Templates.ChangeTemplate(evals, name, templates.TemplateChange{Public: new(true)}); err != nil {
			t.Fatal(err)
		}
		return string(made.ID)
	}
	wantShared := func(id string, want bool) {
		t.Helper()
		req := sandboxes.CreateRequest{Template: id, Timeout: time.Minute}
		if _, err := c.Sandboxes.Create(t.Context(), req); (err == nil) != want || err != nil && !strings.Contains(err.Error(), "dedicated node") {
			t.Errorf("in another project: got %v, want success = %t", err, want)
		}
		if _, err := c.Sandboxes.Create(evals, req); err != nil {
			t.Errorf("in its own project: %v", err)
		}
	}
	c.Cluster.Nodes.MarkDisconnected(c.Node.ID, time.Now())
	app := build(n, "a1", servertest.RecipeFrom("a"))
	c.Join(t, c.Node)
	wantShared(app, false)
	if got := c.Cluster.Images.Peers("dddddd", "sha256:a1"); len(got) == 0 {
		t.Error("the project cannot use its build on a general node")
	}

	c.Cluster.Images.Set(c.Node.ID, "sha256:a1", true)
	c.Cluster.Nodes.MarkDisconnected(n.ID, time.Now())
	wantShared(build(c.Node, "a2", templates.Recipe{FromTemplate: "a1"}), false)

	c.Join(t, n)
	wantShared(build(c.Node, "a1", servertest.RecipeFrom("a")), true) // a public template is built on a general node
}

func TestAdministratorWidensADedication(t *testing.T) {
	c, n := dedicatedCluster(t)
	allow := func(want error, names ...string) {
		t.Helper()
		if _, err := c.Nodes.AllowProjects(t.Context(), string(n.ID), names); !errors.Is(err, want) {
			t.Fatalf("allow %v: got %v, want %v", names, err, want)
		}
	}
	allow(errdefs.ErrConflict, "a")
	allow(errdefs.ErrInvalid, "evals", "")
	allow(nil, "evals", "a")
	declare(t, c, n, "evals", "evals") // a restart with the old setting
	declare(t, c, n, "evals a b", "a,evals")
	allow(nil, "evals", "a", "b")
	if got := servertest.MustGetNode(t, c, string(n.ID)).Projects.String(); got != "a,b,evals" {
		t.Errorf("the node serves %s, want the projects that it had requested", got)
	}
	allow(nil)
	c.Restart(t, nil)
	declare(t, c, n, "", "all projects")
	declare(t, c, n, "a", "a")
	declare(t, c, n, "", "a")
}

func TestParcelCannotChangeItsProject(t *testing.T) {
	c, n := dedicatedCluster(t)
	v, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "theirs"})
	if err != nil {
		t.Fatal(err)
	}
	id := types.NewSandboxID(n.ID)
	for name, box := range map[string]types.Sandbox{
		"own":     {ID: id, Project: "evals"},
		"project": {ID: id},
		"sandbox": {ID: types.NewSandboxID(n.ID), Project: "evals"},
		"volume":  {ID: id, Project: "evals", Volumes: []types.VolumeMount{{Volume: v.ID, Path: "/v"}}},
	} {
		box.State = types.StateMigrating
		if err := c.Cluster.CheckParcel(wire.SandboxToWire(&box), id, "evals"); (err == nil) != (name == "own") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
