package sandboxes_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// containerCluster has the general node c.Node, and a node that is dedicated to the project evals, whose default engine is container.
type containerCluster struct {
	*servertest.Cluster
	t         *testing.T
	dedicated *servertest.Node
}

func newContainerCluster(t *testing.T, change func(*server.Config)) *containerCluster {
	t.Helper()
	c := &containerCluster{Cluster: servertest.NewCluster(t, change), t: t}
	c.dedicated = c.addDedicated("bbbbbb")
	c.KeyIn(t, "evals", types.KeyAdmin)
	c.setDefaults(projects.DefaultsChange{Engine: new("container")})
	return c
}

func (c *containerCluster) addDedicated(id types.NodeID) *servertest.Node {
	n := servertest.NewNode(id)
	n.ContainerProjects = []string{"evals"}
	c.Join(c.t, n)
	return n
}

func (c *containerCluster) evals() context.Context { return types.InProject(c.t.Context(), "evals") }

func (c *containerCluster) setDefaults(change projects.DefaultsChange) {
	c.t.Helper()
	if _, err := c.Projects.SetDefaults(c.t.Context(), "evals", change); err != nil {
		c.t.Fatal(err)
	}
}

func (c *containerCluster) create(req sandboxes.CreateRequest) types.Sandbox {
	c.t.Helper()
	box, err := c.Sandboxes.Create(c.evals(), req)
	if err != nil {
		c.t.Fatal(err)
	}
	return box
}

func onEngine(name string) sandboxes.CreateRequest {
	return sandboxes.CreateRequest{Timeout: time.Hour, Metadata: map[string]string{types.KeyEngine: name}}
}

func TestDefaultEngineOrder(t *testing.T) {
	c := newContainerCluster(t, func(cfg *server.Config) { cfg.Limits.DefaultEngine = "qemu" })
	vms := servertest.NewNode("cccccc")
	vms.Machines = true
	c.Join(t, vms)
	for _, tc := range []struct{ request, template, project, want string }{
		{want: "qemu"},
		{project: "gvisor", want: "gvisor"},
		{project: "container", want: "container"},
		{template: "gvisor", project: "container", want: "gvisor"},
		{template: "container", project: "gvisor", want: "container"},
		{request: "gvisor", template: "container", project: "container", want: "gvisor"},
	} {
		c.setDefaults(projects.DefaultsChange{Engine: &tc.project})
		if _, err := c.Templates.ChangeTemplate(t.Context(), templates.DefaultTemplate, templates.TemplateChange{Engine: &tc.template}); err != nil {
			t.Fatal(err)
		}
		if box := c.create(onEngine(tc.request)); box.Engine.String() != tc.want {
			t.Errorf("%+v: got %s", tc, box.Engine)
		}
	}
}

func TestSnapshotKeepsItsEngine(t *testing.T) {
	c := newContainerCluster(t, nil)
	if _, err := c.Sandboxes.CreateSnapshot(c.evals(), c.create(onEngine("gvisor")).ID, sandboxes.SnapshotRequest{Name: "saved"}); err != nil {
		t.Fatal(err)
	}
	req := onEngine("")
	if req.Template = "saved"; c.create(req).Engine != types.EngineGVisor {
		t.Error("the project's default has replaced the snapshot's engine")
	}
	req.Metadata[types.KeyEngine] = "container"
	if _, err := c.Sandboxes.Create(c.evals(), req); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("container from a gVisor snapshot: got %v, want ErrUnsupported", err)
	}
}

func TestContainerBootsTheImageOfAMemoryTemplate(t *testing.T) {
	c := newContainerCluster(t, nil)
	spec := templates.BuildSpec{Name: "app", Recipe: servertest.RecipeFrom("a")}
	spec.StartCommand, spec.ReadyCommand = "serve", "ready"
	_, b, err := c.Templates.BuildTemplate(t.Context(), spec)
	if err != nil {
		t.Fatal(err)
	}
	c.Node.SaveBuild(b.ID, &agentv1.GuestSettings{User: "www"})
	c.Node.AddCheckpoint(b.ID)
	c.Node.FinishBuild(b.ID, "sha256:a99", "")
	_, err = c.Templates.GetBuild(t.Context(), templates.BuildQuery{ID: b.ID})
	if _, shareErr := c.Templates.ChangeTemplate(t.Context(), "app", templates.TemplateChange{Public: new(true)}); err != nil || shareErr != nil {
		t.Fatal(err, shareErr)
	}
	req := sandboxes.CreateRequest{Template: "app", Timeout: time.Hour}
	c.create(req)
	msg := c.dedicated.Created()[0]
	if s := msg.GetGuest().GetStartup(); msg.GetCheckpointId() != "" || s.GetCommand() != "serve" || s.GetReady() != "ready" || s.GetGuest().GetUser() != "www" {
		t.Errorf("container: got %v, want the image and the commands", msg)
	}
	want := func(build string, starts map[string]bool) {
		t.Helper()
		for value, want := range starts {
			req.Env = map[string]string{recipe.StartOnBootVariable: value}
			servertest.MustCreate(t, c.Cluster, req)
			if msg := c.Node.Created()[len(c.Node.Created())-1]; msg.GetCheckpointId() != b.ID || (msg.GetGuest().GetStartup() != nil) != want {
				t.Errorf("gVisor with %s and the value %q: got %v", build, value, msg)
			}
		}
	}
	want("a new build", map[string]bool{"": true, "on": true, "off": false})
	app, _, err := c.Templates.Resolve(t.Context(), "app")
	if err == nil {
		_, err = c.Records.UpdateTemplate(t.Context(), app.ID, func(t *types.Template) error { t.Builds[0].StartsOnBoot = false; return nil })
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Restart(t, nil)
	c.Join(t, c.Node)
	want("a build of 0.6", map[string]bool{"": false, "on": true, "off": false})
}

func TestContainerSavesOnlyFiles(t *testing.T) {
	c := newContainerCluster(t, nil)
	saves := map[string]func(types.CheckpointKind) error{
		"pause": func(k types.CheckpointKind) error {
			box, err := c.Sandboxes.Pause(c.evals(), c.create(onEngine("")).ID, k)
			if err == nil && (box.PausedKind != types.CheckpointFiles || (box.Reason == "") != (k == types.CheckpointFiles)) {
				t.Errorf("pause of the kind %q: got %s with the reason %q", k, box.PausedKind, box.Reason)
			}
			return err
		},
		"snapshot": func(k types.CheckpointKind) error {
			s, err := c.Sandboxes.CreateSnapshot(c.evals(), c.create(onEngine("")).ID, sandboxes.SnapshotRequest{Kind: k})
			if err == nil && s.Build.Checkpoint != types.CheckpointFiles {
				t.Errorf("snapshot: got %s", s.Build.Checkpoint)
			}
			return err
		},
		"fork": func(k types.CheckpointKind) error {
			forks, err := c.Sandboxes.Fork(c.evals(), c.create(onEngine("")).ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Hour, Kind: k})
			if err == nil && forks[0].Sandbox.Engine != types.EngineContainer {
				t.Errorf("fork: got %+v", forks[0])
			}
			return err
		},
		"auto-pause": func(k types.CheckpointKind) error {
			box, err := c.Sandboxes.Create(c.evals(), sandboxes.CreateRequest{Timeout: time.Hour, AutoPause: true, AutoPauseKind: k, AutoResume: true})
			if box.PausedKind = box.AutoPauseKind; err == nil && (box.AutoPauseKind != types.CheckpointFiles || !box.Route().AutoResume) {
				t.Errorf("auto-pause: got %s, auto-resume: %t", box.AutoPauseKind, box.Route().AutoResume)
			}
			return err
		},
	}
	for name, save := range saves {
		if err := save(""); !errors.Is(err, errdefs.ErrUnsupported) || !strings.Contains(err.Error(), "convert-saves evals on") {
			t.Errorf("%s with memory: got %v, want the alternative", name, err)
		}
		if err := save(types.CheckpointFiles); err != nil {
			t.Errorf("%s with files: %v", name, err)
		}
	}
	c.setDefaults(projects.DefaultsChange{ConvertSaves: new(true)})
	for name, save := range saves {
		if err := save(types.CheckpointMemory); err != nil {
			t.Errorf("converted %s: %v", name, err)
		}
	}
	if box, err := c.Sandboxes.Pause(c.evals(), c.create(onEngine("gvisor")).ID, ""); err != nil || box.PausedKind != types.CheckpointMemory {
		t.Errorf("gVisor in the same project: got %s, %v", box.PausedKind, err)
	}
}

func TestContainerMountsOnlyLocalVolumes(t *testing.T) {
	c := newContainerCluster(t, func(cfg *server.Config) {
		cfg.StorageClasses = []types.StorageClass{{Name: "nfs", Driver: types.StorageNFS, Parameters: map[string]string{"server": "nfs.test", "path": "/data"}}}
	})
	c.Cluster.Cluster.Nodes.Remove(c.Node.ID)
	for class, want := range map[string]error{"local": nil, "nfs": errdefs.ErrUnsupported} {
		if _, err := c.Volumes.Create(c.evals(), volumes.Request{Name: class, Class: class}); err != nil {
			t.Fatal(err)
		}
		req := sandboxes.CreateRequest{Timeout: time.Hour, Volumes: []volumes.MountRequest{{Volume: class, Path: "/data"}}}
		if _, err := c.Sandboxes.Create(c.evals(), req); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", class, err, want)
		}
	}
}

func TestEnginesInTheAPI(t *testing.T) {
	c := newContainerCluster(t, nil)
	url, key := c.Serve(t)
	admin, tenant := client.New(url, key), client.New(url, c.KeyIn(t, "evals", types.KeyAdmin))
	if _, err := admin.UpdateProject(t.Context(), "evals", client.UpdateProjectRequest{Engine: new("xen")}); err == nil {
		t.Error("an unknown engine was accepted")
	}
	p, err := admin.UpdateProject(t.Context(), "evals", client.UpdateProjectRequest{ConvertSaves: new(true)})
	if err != nil || p.Engine != "container" || !p.ConvertSaves {
		t.Errorf("got %+v, %v", p, err)
	}
	for api, want := range map[*client.Client]string{admin: "gvisor", tenant: "container"} {
		if box, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{}); err != nil || box.Isolation != want {
			t.Errorf("got the isolation %q, %v; want %s", box.Isolation, err, want)
		}
	}
}

func TestDedicatedNodeGetsNothingOfOtherProjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContainerCluster(t, func(cfg *server.Config) { cfg.Limits.TemplatePlacement = -1 })
		servertest.RunServer(t, c.Server)
		if _, err := c.Sandboxes.Create(t.Context(), onEngine("container")); err == nil || !strings.Contains(err.Error(), "container-projects") {
			t.Errorf("container of another project: got %v, want the setting's name", err)
		}
		for i := range 4 {
			box := servertest.MustCreate(t, c.Cluster, onEngine(""))
			servertest.MustSnapshot(t, c.Cluster, box.ID, "")
			servertest.MustPause(t, c.Cluster, box.ID)
			servertest.MustBuild(t, c.Cluster, fmt.Sprint("private", i), fmt.Sprint("sha256:", i))
			if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: fmt.Sprint("v", i)}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := c.Nodes.DrainNode(t.Context(), string(c.Node.ID), nodes.DrainRequest{MaxParallel: 1, All: true}); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c.Cluster, 20*time.Second, c.Node, c.dedicated)
		n := c.dedicated
		if got := len(n.Current()) + len(n.Replicas()) + len(n.Checkpoints()) + len(n.Requests()) + n.VolumeCount(); got > 0 || len(n.Images()) != 1 {
			t.Errorf("the dedicated node has %d objects and the images %v, after %v", got, n.Images(), n.Calls())
		}
	})
}

func TestBuildGetsTheProjectsEngine(t *testing.T) {
	c := newContainerCluster(t, nil)
	if _, _, err := c.Templates.BuildTemplate(c.evals(), templates.BuildSpec{Name: "app", Recipe: servertest.RecipeFrom("a")}); err != nil {
		t.Fatal(err)
	}
	if got := c.dedicated.Requests(); len(got) != 1 || got[0].GetEngine() != "container" || got[0].GetShared() {
		t.Errorf("got %v, want a build on the container engine", got)
	}
	base := templates.BuildSpec{Name: templates.DefaultTemplate, Recipe: servertest.RecipeFrom("a")}
	c.Cluster.Cluster.Nodes.MarkDisconnected(c.Node.ID, time.Now())
	if _, _, err := c.Templates.BuildTemplate(t.Context(), base); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("default template while the general node is offline: got %v, want ErrUnavailable", err)
	}
	c.Cluster.Cluster.Nodes.Remove(c.Node.ID)
	if _, _, err := c.Templates.BuildTemplate(t.Context(), base); err != nil {
		t.Errorf("default template with only dedicated nodes: %v", err)
	}
}

func TestDrainMovesAContainerByItsFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContainerCluster(t, nil)
		servertest.RunServer(t, c.Server)
		id := c.create(onEngine("")).ID
		if _, err := c.Nodes.DrainNode(t.Context(), string(c.dedicated.ID), nodes.DrainRequest{MaxParallel: 1}); err != nil {
			t.Fatal(err)
		}
		servertest.Advance(t, c.Cluster, 5*time.Second, c.Node, c.dedicated)
		if c.dedicated.Has(id) != agentv1.State_STATE_RUNNING || c.dedicated.Resumes() > 0 {
			t.Fatalf("without a target, the sandbox was disturbed: %v", c.dedicated.Calls())
		}
		other := c.addDedicated("cccccc")
		servertest.Advance(t, c.Cluster, 20*time.Second, c.Node, c.dedicated, other)
		if other.Has(id) != agentv1.State_STATE_RUNNING || other.Resumes() != 1 {
			t.Errorf("on the target, it is %v after %d resumes", other.Has(id), other.Resumes())
		}
	})
}

func TestEmulationIsShownAndCanBeForbidden(t *testing.T) {
	c, slow := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
	slow.Machines, slow.VMs, slow.Emulates = true, true, true
	c.Join(t, slow)
	box := servertest.MustCreate(t, c, onEngine("qemu"))
	if plain := servertest.MustCreate(t, c, onEngine("")); box.Isolation() != "emulated-vm" || plain.Isolation() != "gvisor" {
		t.Errorf("got the isolations %s and %s", box.Isolation(), plain.Isolation())
	}
	servertest.MustPause(t, c, box.ID)
	c.Restart(t, func(cfg *server.Config) { cfg.Limits.RequireKVM = true })
	c.Join(t, slow)
	_, createErr := c.Sandboxes.Create(t.Context(), onEngine("qemu"))
	_, _, resumeErr := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect())
	for _, err := range []error{createErr, resumeErr} {
		if err == nil || !strings.Contains(err.Error(), "require-kvm") {
			t.Errorf("got %v, want the setting's name", err)
		}
	}
	fast := servertest.NewNode("cccccc")
	fast.Machines, fast.VMs = true, true
	c.Join(t, fast)
	if box := servertest.MustCreate(t, c, onEngine("qemu")); box.Isolation() != "vm" {
		t.Errorf("with KVM: got %s", box.Isolation())
	}
}

func TestEmulatedGuestsShareNoNodeWithOtherProjects(t *testing.T) {
	c, slow := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
	slow.Machines, slow.VMs, slow.Emulates = true, true, true
	c.Join(t, slow)
	box := servertest.MustCreate(t, c, onEngine("qemu"))
	want := func(when string, allowed bool) {
		t.Helper()
		_, createErr := c.Sandboxes.Create(t.Context(), onEngine("qemu"))
		for _, err := range []error{createErr, c.Cluster.CheckVMStart(slow.ID)} {
			if allowed != (err == nil) || !allowed && !strings.Contains(err.Error(), "require-kvm") {
				t.Errorf("%s: got %v", when, err)
			}
		}
	}
	restart := func(change func(*server.Config)) {
		c.Restart(t, change)
		c.Join(t, c.Node)
		c.Join(t, slow)
	}
	if _, err := c.Projects.Create(t.Context(), "other", "", ""); err != nil {
		t.Fatal(err)
	}
	if want("with other projects", false); servertest.StateOf(t, c, box.ID) != types.StateRunning {
		t.Error("a new project has stopped a running guest")
	}
	restart(func(cfg *server.Config) { cfg.Limits.ShareEmulation = true })
	want("with require-kvm: false", true)
	restart(nil)
	want("after a restart", false)
	if err := c.Projects.Delete(t.Context(), "other"); err != nil {
		t.Fatal(err)
	}
	want("after the project's deletion", true)
	slow.ContainerProjects = []string{"default"}
	c.AddProjects(t, "other")
	restart(nil)
	want("on a dedicated node", true)
}
