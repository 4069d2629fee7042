package retention_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/restore"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// fixture is a running cluster with the template "built", the snapshot "saved" and a paused sandbox.
type fixture struct {
	*servertest.Cluster
	t    *testing.T
	dir  string
	stop func()
	box  types.SandboxID
}

func run(t *testing.T, test func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, dir: t.TempDir(), Cluster: servertest.NewCluster(t, nil)}
		f.stop = servertest.RunServer(t, f.Server)
		servertest.MustBuild(t, f.Cluster, "built", "sha256:b1")
		f.box = f.create("base")
		servertest.MustSnapshot(t, f.Cluster, f.box, "saved")
		servertest.MustPause(f.t, f.Cluster, f.box)
		test(f)
	})
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) create(template string) types.SandboxID {
	return servertest.MustCreate(f.t, f.Cluster, sandboxes.CreateRequest{Template: template, Timeout: time.Hour}).ID
}

func (f *fixture) retain(period string) {
	_, err := f.Projects.SetDefaults(f.t.Context(), "default", projects.DefaultsChange{RetainPaused: &period, RetainSnapshots: &period, RetainTemplates: &period})
	f.check(err)
}

func (f *fixture) restart(downtime time.Duration) {
	synctest.Wait()
	f.stop()
	servertest.Sleep(downtime)
	f.Restart(f.t, func(cfg *server.Config) { cfg.Dir = f.dir })
	f.stop = servertest.RunServer(f.t, f.Server)
	f.Join(f.t, f.Node)
}

// wantAfter waits for some minutes, and checks which objects remain besides the default template.
func (f *fixture) wantAfter(minutes int, want ...string) {
	f.t.Helper()
	servertest.Sleep(time.Duration(minutes) * time.Minute)
	var got []string
	for _, name := range []string{"base", "built", "saved"} {
		if _, err := f.Templates.GetTemplate(f.t.Context(), name); err == nil {
			got = append(got, name)
		}
	}
	if box, ok := f.Server.Cluster.Index.Get(f.box); ok && !box.State.Ended() {
		got = append(got, string(box.State))
	}
	if want = slices.Insert(want, 0, "base"); !slices.Equal(got, want) {
		f.t.Fatalf("remaining: %q, want %q", got, want)
	}
}

func TestNewAndShorterPeriodsStartNow(t *testing.T) {
	run(t, func(f *fixture) {
		f.wantAfter(30, "built", "saved", "paused")
		f.retain("20m")
		f.wantAfter(19, "built", "saved", "paused")
		f.retain("5m")
		box, _ := f.Server.Cluster.Index.Get(f.box)
		if left := time.Until(f.Retention.SandboxDeleteAt(&box)); left != 5*time.Minute {
			f.t.Errorf("the sandbox shows %v", left)
		}
		f.wantAfter(4, "built", "saved", "paused")
		f.retain("5m")
		f.wantAfter(2)
		if left := f.Node.Checkpoints(); len(left) > 0 {
			f.t.Errorf("the node still has %q", left)
		}
	})
}

func TestUsesSurviveRestarts(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("30m")
		f.wantAfter(15, "built", "saved", "paused")
		f.check(f.Sandboxes.Kill(f.t.Context(), f.create("saved")))
		f.restart(0)
		f.wantAfter(16, "saved")
		f.wantAfter(13, "saved")
		f.restart(time.Hour)
		f.wantAfter(9, "saved")
		f.wantAfter(2)
		if left, _ := f.Records.Documents("template-uses").List(f.t.Context()); len(left) > 0 {
			f.t.Errorf("records remain: %q", left)
		}
	})
}

func TestObjectsInUseRemain(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("2m")
		f.box = f.create("saved")
		f.check(f.Records.CreateWorkshop(f.t.Context(), types.Workshop{Name: "course", Template: "built", Deadline: time.Now().Add(time.Hour)}))
		f.wantAfter(5, "built", "saved", "running")
		servertest.MustPause(f.t, f.Cluster, f.box)
		f.wantAfter(1, "built", "saved", "paused")
		f.wantAfter(2, "built", "saved")
		f.wantAfter(2, "built")
	})
}

func TestRestoreRestartsThePeriods(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("20m")
		f.retainOwn(time.Hour)
		f.check(restore.Mark(f.dir, time.Now()))
		f.restart(0)
		st, err := f.Restore.Status(f.t.Context())
		f.check(err)
		for _, id := range []string{"default", string(f.box)} {
			if !slices.ContainsFunc(st.Differences, func(d restore.Difference) bool { return d.Kind == "retention" && d.ID == id }) {
				f.t.Errorf("the status omits the rule of %s: %+v", id, st.Differences)
			}
		}
		f.wantAfter(25, "built", "saved", "paused")
		f.check(f.Restore.Finish(f.t.Context(), true))
		f.restart(0)
		f.wantAfter(19, "built", "saved", "paused")
		f.wantAfter(2)
	})
}

func TestOutdatedDecisionKillsNothing(t *testing.T) {
	run(t, func(f *fixture) {
		f.box = f.create("base")
		before, _ := f.Server.Cluster.Index.Get(f.box)
		servertest.MustPause(f.t, f.Cluster, f.box)
		if f.Sandboxes.KillUnchanged(f.t.Context(), &before, "unused") == nil {
			f.t.Error("a changed sandbox was killed")
		}
		f.wantAfter(1, "built", "saved", "paused")
	})
}

func TestTemplatesWaitForAnUnknownNode(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("2m")
		f.create("built")
		f.stop()
		f.Restart(f.t, servertest.DefaultLimits)
		servertest.RunServer(f.t, f.Server)
		f.wantAfter(10, "built", "saved")
		f.Join(f.t, f.Node)
		servertest.Advance(f.t, f.Cluster, time.Minute, f.Node)
		f.wantAfter(0, "built")
	})
}

func TestCheckForExistenceIsAUse(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("3m")
		f.wantAfter(2, "built", "saved", "paused")
		_, err := f.Templates.GetUsable(f.t.Context(), "built")
		f.check(err)
		f.wantAfter(2, "built")
	})
}

func (f *fixture) retainOwn(period time.Duration) {
	f.t.Helper()
	f.check(f.Retention.SetSandboxPeriod(f.t.Context(), f.box, period))
}

func TestOwnPeriodOfASandbox(t *testing.T) {
	run(t, func(f *fixture) {
		f.wantAfter(90, "built", "saved", "paused")
		f.retainOwn(time.Hour)
		f.wantAfter(59, "built", "saved", "paused")
		f.retainOwn(0)
		f.wantAfter(120, "built", "saved", "paused")
		f.retainOwn(time.Hour)
		_, _, err := f.Sandboxes.Connect(f.t.Context(), f.box, sandboxes.ConnectRequest{Timeout: time.Hour})
		f.check(err)
		f.wantAfter(50, "built", "saved", "running")
		servertest.MustPause(f.t, f.Cluster, f.box)
		f.restart(0)
		f.wantAfter(59, "built", "saved", "paused")
		f.wantAfter(2, "built", "saved")
		if left, _ := f.Records.Documents("sandbox-retention").List(f.t.Context()); len(left) > 0 {
			f.t.Errorf("records remain: %q", left)
		}
	})
}

func TestTheEarlierOfBothPeriodsApplies(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("2h")
		for own, want := range map[time.Duration]time.Duration{time.Hour: time.Hour, 100 * 365 * 24 * time.Hour: 2 * time.Hour} {
			f.retainOwn(own)
			box, _ := f.Server.Cluster.Index.Get(f.box)
			if left := time.Until(f.Retention.SandboxDeleteAt(&box)); left != want {
				f.t.Errorf("with its own period of %v, the sandbox has %v left, want %v", own, left, want)
			}
		}
	})
}

func TestAnEndedPeriodCannotBeExtended(t *testing.T) {
	run(t, func(f *fixture) {
		f.retainOwn(time.Hour)
		synctest.Wait()
		f.stop() // so that the collector does not come first
		servertest.Sleep(time.Hour)
		if err := f.Retention.SetSandboxPeriod(f.t.Context(), f.box, 0); !errors.Is(err, errdefs.ErrConflict) {
			f.t.Errorf("got %v, want a conflict", err)
		}
	})
}

func TestOwnBaseOfAProjectRemains(t *testing.T) {
	run(t, func(f *fixture) {
		f.AddProjects(f.t, "team")
		ctx := types.InProject(f.t.Context(), "team")
		own, b, err := f.Templates.BuildTemplate(ctx, templates.BuildSpec{Name: "base", Recipe: servertest.RecipeFrom("a")})
		f.check(err)
		f.Node.FinishBuild(b.ID, "sha256:b2", "")
		_, err = f.Projects.SetDefaults(f.t.Context(), "team", projects.DefaultsChange{RetainTemplates: new("2m")})
		f.check(err)
		servertest.Sleep(5 * time.Minute)
		if got, err := f.Templates.GetTemplate(ctx, "base"); err != nil || got.ID != own.ID {
			f.t.Errorf("base is %s, want %s: %v", got.ID, own.ID, err)
		}
	})
}

func TestSnapshotRemainsWhileItsSourceCanRollBack(t *testing.T) {
	run(t, func(f *fixture) {
		_, _, err := f.Sandboxes.Connect(f.t.Context(), f.box, servertest.HourConnect())
		f.check(err)
		f.retain("2m")
		f.wantAfter(5, "saved", "running")
		f.check(f.Sandboxes.Kill(f.t.Context(), f.box))
		f.wantAfter(3)
	})
}

func TestSnapshotRemainsAsLongAsItsPausedSource(t *testing.T) {
	run(t, func(f *fixture) {
		_, err := f.Projects.SetDefaults(f.t.Context(), "default", projects.DefaultsChange{RetainSnapshots: new("2m"), RetainPaused: new("6m")})
		f.check(err)
		f.wantAfter(5, "built", "saved", "paused")
		f.wantAfter(3, "built")
	})
}

func TestTemplateOfAWaitingCreateRemains(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("2m")
		f.create("base")
		f.Server.Cluster.Quotas.Set("", types.Quota{Sandboxes: 1})
		req := sandboxes.CreateRequest{Template: "built", Timeout: time.Hour, Metadata: map[string]string{types.KeyCreateWait: "10m"}}
		if _, err := f.Sandboxes.Create(f.t.Context(), req); !errors.Is(err, errdefs.ErrExhausted) {
			f.t.Errorf("got %v, want the quota's refusal", err)
		}
	})
}

func TestOnlySeatsAreExempt(t *testing.T) {
	run(t, func(f *fixture) {
		f.retain("2m")
		paused := func(seat string) types.Sandbox {
			metadata := map[string]string{types.KeyWorkshop: "ws1", types.KeyParticipant: "1", types.KeySeat: "forged"}
			return servertest.MustPause(f.t, f.Cluster, servertest.MustCreate(f.t, f.Cluster, sandboxes.CreateRequest{Timeout: time.Hour, Metadata: metadata, Seat: seat}).ID)
		}
		forged, seat, unmarked := paused(""), paused("real"), paused("")
		f.check(f.Records.CreateWorkshop(f.t.Context(), types.Workshop{
			ID: "ws1", Name: "course", Deadline: time.Now().Add(time.Hour), Participants: []types.Participant{{ID: "1", Machine: string(unmarked.ID)}},
		}))
		for box, want := range map[*types.Sandbox]bool{&forged: false, &seat: true, &unmarked: true} {
			if got := f.Retention.SandboxDeleteAt(box).IsZero(); got != want {
				f.t.Errorf("exempt: %t, with the metadata %v", got, box.Metadata)
			}
		}
	})
}
