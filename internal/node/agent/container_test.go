package agent

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// bootContainers starts a node that has the container engine for the project evals.
func (m *testHost) bootContainers() *node {
	m.cfg.Projects = types.Dedication{"evals"}
	m.engine = func(engine.Engine) engine.Engine { return fake.Salvaging{Engine: fake.New(m.host)} }
	return m.boot()
}

func inEvals(r *agentv1.CreateRequest) { r.Project = "evals" }

func inContainer(r *agentv1.CreateRequest) { r.Project, r.Engine = "evals", "container" }

func withStartup(ready string) func(*agentv1.CreateRequest) {
	return func(r *agentv1.CreateRequest) {
		r.Guest = &agentv1.GuestSettings{Startup: &agentv1.Startup{Command: "serve", Ready: ready, Guest: &agentv1.GuestSettings{User: "www"}}}
	}
}

func (n *node) tryCreate(change ...func(*agentv1.CreateRequest)) error {
	req := request()
	for _, f := range change {
		f(req)
	}
	_, err := n.Create(n.m.t.Context(), req)
	return wire.FromNode(n.node, err)
}

// bootCommands records the commands of sandboxes. Those in failing exit with an error.
type bootCommands struct {
	*fakeBuildGuest
	ran     map[types.SandboxID]string
	failing string
}

func recordCommands(m *testHost) *bootCommands {
	b := &bootCommands{fakeBuildGuest: newFakeBuildGuest(m), ran: map[types.SandboxID]string{}}
	b.do = func(c buildCommand) result {
		text := c.Cfg.GetArgs()[2]
		if b.ran[c.ID] += text + " as " + c.User + ";"; strings.Contains(b.failing, text) {
			return result{code: 1}
		}
		return result{}
	}
	return b
}

func (b *bootCommands) of(id types.SandboxID) string {
	b.doing.Lock()
	defer b.doing.Unlock()
	return b.ran[id]
}

func (b *bootCommands) fail(commands string) {
	b.doing.Lock()
	defer b.doing.Unlock()
	b.failing = commands
}

const startedOnce = "serve as www;ready as www;"

func TestStartCommandRunsAtEachBoot(t *testing.T) {
	bubble(t, func(m *testHost) {
		commands := recordCommands(m)
		n := m.bootContainers()
		for name, tc := range map[string]struct {
			where func(*agentv1.CreateRequest)
			kind  agentv1.CheckpointKind
			boots int
		}{"files": {inContainer, kindFiles, 2}, "memory": {inEvals, kindMemory, 1}} {
			id := n.create(tc.where, withStartup("ready"))
			m.check(n.pauseIt(id, tc.kind))
			_, err := n.resumeIt(id)
			m.check(err)
			if got, want := commands.of(id), strings.Repeat(startedOnce, tc.boots); got != want {
				m.t.Errorf("%s: ran %q, want %q", name, got, want)
			}
		}
		n.verify()
	})
}

func TestFailedStartCommandFailsOnlyACreate(t *testing.T) {
	bubble(t, func(m *testHost) {
		commands := recordCommands(m)
		n := m.bootContainers()
		id := n.create(inContainer, withStartup("ready"))
		m.check(n.pauseIt(id, kindFiles))
		commands.fail("serve ready")
		if err := n.tryCreate(inContainer, withStartup("ready")); !errors.Is(err, errdefs.ErrInvalid) {
			m.t.Errorf("create: got %v, want ErrInvalid", err)
		}
		_, err := n.resumeIt(id)
		m.check(err)
		commands.fail("ready")
		for _, id := range []types.SandboxID{id, n.create(inContainer, withStartup("ready"))} {
			if in, _ := n.get(id); !strings.Contains(fmt.Sprint(in.record().Lines), "not ready") {
				m.t.Errorf("the log lacks the warning: %v", in.record().Lines)
			}
		}
		n.verify()
	})
}

func TestEachEngineHasAWarmPool(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 1
		commands := recordCommands(m)
		n := m.bootContainers()
		kinds := []struct {
			engine, ran string
			guest       func(*agentv1.CreateRequest)
		}{{"", "", inEvals}, {"qemu", "", inEvals}, {"container", startedOnce, withStartup("ready")}, {"container", "serve as www;", withStartup("")}}
		for _, k := range kinds {
			on := func(r *agentv1.CreateRequest) { r.Engine, r.TemplateId = k.engine, fmt.Sprint("t", len(k.ran)) }
			n.create(inEvals, on, k.guest)
		}
		n.eventually("the pools are full", func() bool { ready, _ := n.pools.Count(); return ready == len(kinds) })
		n.down()
		n = m.boot()
		warm := m.guests()
		for _, k := range kinds {
			on := func(r *agentv1.CreateRequest) { r.Engine, r.TemplateId = k.engine, fmt.Sprint("t", len(k.ran)) }
			id := n.create(inEvals, on, k.guest)
			spec, _ := m.host.Spec(id)
			if !slices.Contains(warm, id) || string(spec.Engine) != k.engine || commands.of(id) != k.ran || k.engine != "" && spec.Owner != "evals" {
				m.t.Errorf("engine %q: warm: %t, engine %q of %s, ran %q", k.engine, slices.Contains(warm, id), spec.Engine, spec.Owner, commands.of(id))
			}
		}
	})
}

func TestContainerFilesSurviveAPowerLoss(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.bootContainers()
		id := n.create(inContainer)
		for _, files := range []string{"first", "second"} {
			m.put(id, "processes", files)
			n = n.cutPower()
			if b := n.sandbox(id); b.State != types.StatePaused || !b.Interrupted || !strings.Contains(b.Reason, "latest files were saved") {
				m.t.Fatalf("after the power loss: %+v", b)
			}
			_, err := n.resumeIt(id, asServer)
			m.check(err)
			if got := m.guestContents(id); got != "/"+files {
				m.t.Errorf("contents %q, want the files %q", got, files)
			}
			n.verify()
		}
		m.check(m.host.OOM(id)) // soon after a recovery
		synctest.Wait()
		if b := n.sandbox(id); b.State != types.StateFailed || !b.Recoverable() {
			m.t.Errorf("after a crash loop: %+v; want it failed, with its files", b)
		}
		if got, want := m.server.types(id), "created started recovered resumed recovered resumed failed"; got != want {
			m.t.Errorf("reported %q, want %q", got, want)
		}
		n.verify()
	})
}

func TestSalvageWaitsForDiskSpace(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.bootContainers()
		id := n.create(inContainer)
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { return syscall.ENOSPC })
		m.check(m.host.Crash(id))
		synctest.Wait()
		if !slices.Contains(m.guests(), id) {
			m.t.Fatal("the guest's files were deleted")
		}
		m.host.OnSave(nil)
		n.eventually("paused", func() bool { return n.sandbox(id).State == types.StatePaused })
		n.verify()
	})
}

func TestRunningContainerWithoutNetworkKeepsItsFiles(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.bootContainers()
		id := n.create(inContainer)
		m.put(id, "processes", "work")
		n.down()
		m.net.wipe()
		n = m.boot()
		_, err := n.resumeIt(id, asServer)
		m.check(err)
		if got := m.guestContents(id); got != "/work" {
			m.t.Errorf("contents %q", got)
		}
	})
}

func TestNodeSavesOnlyTheFilesOfAContainer(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.bootContainers()
		id := n.create(inContainer, every("1s"))
		n.eventually("a recovery point", func() bool { return n.sandbox(id).RecoveryPoint.Exists() })
		if kind := n.sandbox(id).RecoveryPoint.Kind; kind != types.CheckpointFiles {
			m.t.Errorf("the recovery point has %s", kind)
		}
		if _, err := n.Depart(m.t.Context(), &agentv1.DepartRequest{Id: string(id)}); !errors.Is(wire.FromNode(n.node, err), errdefs.ErrUnsupported) {
			m.t.Errorf("live move: got %v, want ErrUnsupported", err)
		}
		n.SaveForShutdown(m.t.Context(), true)
		if b := n.sandbox(id); b.PausedKind != types.CheckpointFiles || !b.Interrupted || !strings.Contains(b.Reason, "only its files were saved") {
			m.t.Errorf("after the shutdown: %+v", b)
		}
	})
}

func TestContainerRejectsTheDiskOfAVM(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.bootContainers()
		_, err := n.save(n.create(inEvals, func(r *agentv1.CreateRequest) { r.Engine = "qemu" }), "disk", kindFiles)
		m.check(err)
		if err := n.tryCreate(inContainer, func(r *agentv1.CreateRequest) { r.CheckpointId = "disk" }); !errors.Is(err, errdefs.ErrUnsupported) {
			m.t.Errorf("got %v, want ErrUnsupported", err)
		}
	})
}

func TestDedicatedNodeRejectsOtherProjects(t *testing.T) {
	bubble(t, func(m *testHost) {
		ctx, n := m.t.Context(), m.bootContainers()
		_, buildErr := n.Build(ctx, withSteps("b-1"))
		_, volumeErr := n.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Project: "other"}})
		_, pushErr := n.Push(ctx, &agentv1.PushRequest{Project: "other"})
		moving := types.Sandbox{ID: types.NewSandboxID("oldnod"), State: types.StateMigrating, Resources: small(), Project: "other"}
		parcel := &agentv1.Parcel{Sandbox: wire.SandboxToWire(&moving), ImageDigest: digestOf("one"), Running: true}
		_, moveErr := n.Receive(ctx, &agentv1.ReceiveRequest{Parcel: parcel, Generation: 1})
		for name, err := range map[string]error{"create": n.tryCreate(), "build": buildErr, "volume": volumeErr, "push": pushErr, "move": moveErr} {
			if err == nil || !strings.Contains(err.Error(), "is dedicated to other projects") {
				m.t.Errorf("%s: got %v", name, err)
			}
		}
		synctest.Wait()
		n.registered.Store(false)
		_, fetchErr := n.Fetch(ctx, &agentv1.FetchRequest{CheckpointId: "replica", Replica: true})
		_, uploadErr := n.PutFile(ctx, &agentv1.PutFileRequest{Hash: "h1"})
		_, recoverErr := n.Receive(ctx, &agentv1.ReceiveRequest{CheckpointId: "replica"})
		for name, err := range map[string]error{"fetch": fetchErr, "upload": uploadErr, "recovery": recoverErr} {
			if err == nil || !strings.Contains(err.Error(), "has not registered") {
				m.t.Errorf("%s: got %v", name, err)
			}
		}
	})
}

func TestDedicatedNodeFetchesNoCheckpointOfAnotherProject(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		other.cfg.Projects = types.Dedication{"evals"}
		n, to, w := pair(m, other, 1<<10)
		err := to.tryCreate(inEvals, func(r *agentv1.CreateRequest) { r.ImageDigest, r.CheckpointId, r.Peers = w.image, "snap-1", w.add(n) })
		if err == nil || !strings.Contains(err.Error(), "is dedicated to other projects") || len(to.saves.List()) > 0 {
			m.t.Errorf("got %v and the checkpoints %v", err, to.saves.List())
		}
	})
}

func TestNodeWithDataOfOtherProjectsCannotBeDedicated(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		if err := n.tryCreate(inContainer); !errors.Is(err, errdefs.ErrUnsupported) {
			m.t.Errorf("container without the setting: got %v, want ErrUnsupported", err)
		}
		id := n.create()
		_, err := n.save(id, "snapshot", kindFiles)
		m.check(err)
		for _, what := range []string{"sandbox", "checkpoint"} {
			n.down()
			m.cfg.Projects = types.Dedication{"evals"}
			n = m.load()
			if err := n.Recover(m.t.Context()); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "has its "+what) {
				m.t.Errorf("start with another project's %s: got %v, want ErrConflict", what, err)
			}
			n.down()
			m.cfg.Projects = nil
			n = m.boot()
			_ = n.kill(id) // it is gone the second time
		}
	})
}

func TestBuildOnTheContainerEngine(t *testing.T) {
	bubble(t, func(m *testHost) {
		guest := newFakeBuildGuest(m)
		n := m.bootContainers()
		var engines []string
		guest.do = func(c buildCommand) result {
			spec, _ := m.host.Spec(c.ID)
			engines = append(engines, c.Cfg.GetArgs()[2]+" on "+spec.Engine.String())
			return result{}
		}
		for i, e := range []string{"", "container", "container"} {
			req := withSteps(fmt.Sprint("b-", i))
			req.Steps, req.StartCommand, req.ReadyCommand, req.Cache, req.Engine = req.Steps[1:2], "serve", "ready", "evals", e
			b := n.await(n.startTestBuild(req))
			if b.GetState() != agentv1.BuildState_BUILD_STATE_READY || b.GetEngine() != e || (b.GetCheckpoint() == nil) != (e == "container") {
				m.t.Fatalf("build on %q: %v", e, b)
			}
		}
		want := "make on gvisor,serve on gvisor,ready on gvisor,make on container" + strings.Repeat(",serve on container,ready on container", 2)
		if got := strings.Join(engines, ","); got != want {
			m.t.Errorf("ran %q, want %q", got, want)
		}
	})
}
