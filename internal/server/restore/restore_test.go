package restore_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/restore"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// fixture is a running cluster of three nodes. The tests set its records back by hand, as a restore would.
type fixture struct {
	*servertest.Cluster
	t       *testing.T
	a, b, c *servertest.Node
	dir     string
	stop    func()
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, dir: t.TempDir(), b: servertest.NewNode("bbbbbb"), c: servertest.NewNode("cccccc")}
	f.Cluster = servertest.NewCluster(t, f.configure)
	f.a, f.stop = f.Node, servertest.RunServer(t, f.Server)
	return f
}

func (f *fixture) configure(cfg *server.Config) {
	servertest.DefaultLimits(cfg)
	cfg.Dir = f.dir
}

func (f *fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// restart restarts the server and connects some nodes. The others stay silent.
func (f *fixture) restart(nodes ...*servertest.Node) {
	f.stop()
	for _, n := range []*servertest.Node{f.a, f.b, f.c} {
		f.Agents.Set(n.ID, nil)
	}
	f.Restart(f.t, f.configure)
	f.stop = servertest.RunServer(f.t, f.Server)
	f.join(nodes...)
}

func (f *fixture) restore(nodes ...*servertest.Node) {
	f.check(restore.Mark(f.dir, time.Now()))
	f.restart(nodes...)
}

func (f *fixture) join(nodes ...*servertest.Node) {
	for _, n := range nodes {
		f.Join(f.t, n)
	}
}

func (f *fixture) wait(d time.Duration, nodes ...*servertest.Node) {
	servertest.Advance(f.t, f.Cluster, d, nodes...)
}

func (f *fixture) adopt(id, name string) error {
	return f.Restore.Adopt(f.t.Context(), restore.AdoptRequest{ID: id, Name: name, Project: "default"})
}

// wantDifferences compares the status with "KIND ID" strings.
func (f *fixture) wantDifferences(want ...string) {
	f.t.Helper()
	st, err := f.Restore.Status(f.t.Context())
	f.check(err)
	var got []string
	for _, d := range st.Differences {
		got = append(got, d.Kind+" "+d.ID)
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		f.t.Errorf("differences: %q, want %q", got, want)
	}
}

func TestNewerSnapshotsStayUntilConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ctx, box := t.Context(), servertest.MustCreate(t, f.Cluster, servertest.MinuteRequest())
		old := servertest.MustSnapshot(t, f.Cluster, box.ID, "old").Build.ID
		var newer []string
		for _, name := range []string{"kept", "dropped"} {
			s := servertest.MustSnapshot(t, f.Cluster, box.ID, name)
			_, err := f.Records.DeleteTemplate(ctx, s.Template.ID)
			f.check(err)
			newer = append(newer, s.Build.ID)
		}
		f.restore(f.a)
		f.restart(f.a) // the restore stays pending
		f.wait(5*time.Second, f.a)
		f.wantDifferences("snapshot "+newer[0], "snapshot "+newer[1])
		if err := f.Restore.Finish(ctx, false); !errors.Is(err, errdefs.ErrConflict) || len(f.a.Checkpoints()) != 3 {
			t.Fatalf("finish without confirmation: %v, checkpoints %q", err, f.a.Checkpoints())
		}
		if err := f.adopt(newer[0], "old"); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("adopt under the name of another snapshot: %v, want ErrConflict", err)
		}
		if err := f.adopt(old, "twice"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("adopt a snapshot that has a record: %v, want ErrNotFound", err)
		}
		if err := f.Restore.Adopt(ctx, restore.AdoptRequest{ID: newer[0], Name: "again"}); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("adopt a snapshot whose project is unknown: %v, want ErrInvalid", err)
		}
		f.check(f.adopt(newer[0], "again"))
		f.check(f.Restore.Finish(ctx, true))
		if got, want := f.a.Checkpoints(), slices.Sorted(slices.Values([]string{old, newer[0]})); !slices.Equal(got, want) {
			t.Errorf("checkpoints after the restore: %q, want %q", got, want)
		}
		req := servertest.MinuteRequest()
		req.Template = "again"
		servertest.MustCreate(t, f.Cluster, req)
		if f.restart(f.a); f.Server.Cluster.Restoring.Load() {
			t.Error("the restore is pending again after a restart")
		}
	})
}

// pausedWithReplica returns a paused sandbox of node a with its replica on node b, and the replica's record.
func (f *fixture) pausedWithReplica() (types.Sandbox, types.Replica) {
	box := servertest.MustPause(f.t, f.Cluster, servertest.MustCreate(f.t, f.Cluster, servertest.MinuteRequest()).ID)
	f.join(f.b)
	f.wait(3*time.Second, f.a, f.b)
	r, ok := f.Server.Cluster.Records.Replica(box.ID)
	if !ok {
		f.t.Fatal("the sandbox has no replica")
	}
	return box, r
}

func TestOldReplicaDoesNotDuplicateASandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		box, record := f.pausedWithReplica()
		_, _, err := f.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect())
		f.check(errors.Join(err, f.Records.CreateReplica(t.Context(), record)))
		f.restore(f.b)
		f.wait(5*time.Minute, f.b)
		if got := f.b.Has(box.ID); got != agentv1.State_STATE_UNSPECIFIED {
			t.Fatalf("a sandbox that runs on a silent node is also %s on another", got)
		}
		f.wantDifferences("node aaaaaa")
		f.join(f.a)
		f.wait(5*time.Second, f.a, f.b)
		f.wantDifferences()
		if got := servertest.StateOf(t, f.Cluster, box.ID); got != types.StateRunning || f.Server.Cluster.Records.Any(box.ID) {
			t.Errorf("after its node has reconnected, the sandbox is %s; its old record remains: %t", got, f.Server.Cluster.Records.Any(box.ID))
		}
	})
}

func TestSandboxOfALostNodeIsRecoveredAfterTheRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		box, _ := f.pausedWithReplica()
		f.restore(f.b)
		f.check(f.Restore.Finish(t.Context(), true))
		f.wait(time.Minute, f.b)
		if got := f.b.Has(box.ID); got != agentv1.State_STATE_PAUSED {
			t.Errorf("the sandbox is %s on the replica's node, want paused", got)
		}
	})
}

func TestNewerReplicaStaysUntilConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		_, record := f.pausedWithReplica()
		f.check(f.Records.RemoveReplica(t.Context(), record))
		f.restore(f.b)
		f.wait(5*time.Minute, f.b)
		f.wantDifferences("node aaaaaa", "replica "+record.Checkpoint)
		f.check(f.Restore.Finish(t.Context(), true))
		if f.wait(5*time.Second, f.b); len(f.b.Replicas()) > 0 {
			t.Errorf("replicas after the restore: %q", f.b.Replicas())
		}
	})
}

func TestAdoptRecoversASandboxPausedAfterTheBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ctx := t.Context()
		box, record := f.pausedWithReplica()
		f.check(f.Records.RemoveReplica(ctx, record))
		f.restore(f.b)
		f.wait(time.Minute, f.b)
		req := restore.AdoptRequest{ID: record.Checkpoint}
		if err := f.Restore.Adopt(ctx, req); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("adopt while the sandbox's node may return: %v, want ErrConflict", err)
		}
		f.check(f.Nodes.RemoveNode(ctx, string(f.a.ID), true))
		f.check(f.Restore.Adopt(ctx, req))
		f.check(f.Restore.Finish(ctx, false))
		if got, _, err := f.Sandboxes.Connect(ctx, box.ID, servertest.HourConnect()); err != nil || got.NodeID != f.b.ID {
			t.Errorf("resume: node %s, %v", got.NodeID, err)
		}
	})
}

func TestSnapshotDeletedAfterTheBackupIsListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		s := servertest.MustSnapshot(t, f.Cluster, servertest.MustCreate(t, f.Cluster, servertest.MinuteRequest()).ID, "deleted")
		_, err := f.a.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: s.Build.ID})
		f.check(err)
		f.restore(f.a)
		f.wantDifferences("missing_template " + string(s.Template.ID) + ":" + s.Tag)
	})
}

func TestSandboxMovedAfterTheBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ctx := t.Context()
		box, record := f.pausedWithReplica()
		f.join(f.c)
		_, _, err := f.Sandboxes.Connect(ctx, box.ID, servertest.HourConnect())
		f.check(err)
		f.Server.Cluster.Nodes.SetSettings(f.b.ID, types.NodeSettings{Cordoned: true})
		_, err = f.Migration.Move(ctx, box.ID)
		f.check(err)
		f.wait(3*time.Second, f.a, f.b, f.c)
		f.stop()
		f.check(errors.Join(f.Records.ChangePlacement(ctx, box.ID, func(*types.Placement) bool { return false }), f.Records.CreateReplica(ctx, record)))
		f.restore(f.a, f.b, f.c)
		f.wait(20*time.Second, f.a, f.b, f.c)
		f.check(f.Restore.Finish(ctx, true))
		f.wait(time.Minute, f.a, f.b, f.c)
		got, err := f.Sandboxes.Get(ctx, box.ID)
		if err != nil || got.NodeID != f.c.ID || got.State != types.StateRunning || f.b.Has(box.ID) != agentv1.State_STATE_UNSPECIFIED {
			t.Errorf("the sandbox is %s on %s (%v), and %s on the replica's node", got.State, got.NodeID, err, f.b.Has(box.ID))
		}
	})
}

func TestVolumesFollowTheNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ctx, all := t.Context(), map[string]types.Volume{}
		for _, name := range []string{"moved", "newer", "deleted"} {
			v, err := f.Volumes.Create(ctx, volumes.Request{Name: name})
			f.check(err)
			all[name] = v
		}
		moved, newer, deleted := all["moved"], all["newer"], all["deleted"]
		_, putErr := f.b.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: string(moved.ID)}})
		f.check(errors.Join(putErr, f.Records.DeleteVolume(ctx, newer)))
		for _, v := range []types.Volume{moved, deleted} {
			_, err := f.a.RemoveVolume(ctx, &agentv1.RemoveVolumeRequest{VolumeId: string(v.ID)})
			f.check(err)
		}
		f.restore(f.b)
		f.check(f.Volumes.RecordBackup(ctx, f.b.ID, &nodev1.VolumeCopy{VolumeId: string(moved.ID), Generation: 1}))
		f.wait(3*time.Second, f.b)
		if v, _ := f.Records.VolumeOf(moved.ID); v.Node != f.a.ID || !f.b.HasVolume(moved.ID) {
			t.Fatalf("while the recorded node is silent, the record names %s; the other node has the files: %t", v.Node, f.b.HasVolume(moved.ID))
		}
		f.join(f.a)
		f.wait(3*time.Second, f.a, f.b)
		if v, _ := f.Records.VolumeOf(moved.ID); v.Node != f.b.ID {
			t.Errorf("the record of a moved volume names %s, want %s", v.Node, f.b.ID)
		}
		f.check(f.Restore.Finish(ctx, false))
		f.wantDifferences("missing_volume "+string(deleted.ID), "volume "+string(newer.ID))
		if err := f.adopt(string(newer.ID), "moved"); !errors.Is(err, errdefs.ErrConflict) || !f.a.HasVolume(newer.ID) {
			t.Errorf("adopt under a name that is taken: %v, want ErrConflict and the files intact", err)
		}
		req := restore.AdoptRequest{ID: string(newer.ID), Name: "again", Project: "research"}
		if err := f.Restore.Adopt(ctx, req); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("adopt into a missing project: %v, want ErrNotFound", err)
		}
		f.check(errors.Join(f.Records.CreateProject(ctx, types.ProjectRecord{Name: "research"}), f.Restore.Adopt(ctx, req)))
		if v, err := f.Volumes.Get(types.InProject(ctx, "research"), "again"); err != nil || v.ID != newer.ID || v.Node != f.a.ID || v.Class != volumes.LocalClass {
			t.Errorf("adopted volume: %+v, %v", v, err)
		}
	})
}

func TestPrefixesAreNotGivenTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ctx := t.Context()
		f.join(f.b)
		_, err := f.Networks.Create(ctx, "web", "")
		f.check(err)
		prefixes := func(n *servertest.Node) string { return fmt.Sprint(n.NetworkConfig().GetPrefixes()) }
		ofA, ofB := prefixes(f.a), prefixes(f.b)
		f.stop()
		f.check(errors.Join(f.Records.DeleteNetworkNode(ctx, f.a.ID), f.Records.DeleteNetworkNode(ctx, f.b.ID)))
		f.restore(f.c) // a new node needs a prefix while the others are silent
		f.wait(30*time.Second, f.c)
		f.join(f.b, f.a)
		f.wait(5*time.Second, f.a, f.b, f.c)
		if got := prefixes(f.c); prefixes(f.a) != ofA || prefixes(f.b) != ofB || slices.Contains([]string{ofA, ofB, "[]"}, got) {
			t.Errorf("prefixes: %s, %s and %s; the first two were %s and %s", prefixes(f.a), prefixes(f.b), got, ofA, ofB)
		}
	})
}

// movedFromALostNode restores a backup from before a sandbox was paused on node a and then moved to node c. Node a stays silent.
func (f *fixture) movedFromALostNode(resumed bool) types.SandboxID {
	ctx := f.t.Context()
	box, record := f.pausedWithReplica()
	f.join(f.c)
	_, _, err := f.Sandboxes.Connect(ctx, box.ID, servertest.HourConnect())
	f.check(err)
	f.Server.Cluster.Nodes.SetSettings(f.b.ID, types.NodeSettings{Cordoned: true})
	_, err = f.Migration.Move(ctx, box.ID)
	f.check(err)
	f.wait(3*time.Second, f.a, f.b, f.c)
	if f.stop(); !resumed {
		servertest.MustPause(f.t, f.Cluster, box.ID)
	}
	f.check(errors.Join(f.Records.ChangePlacement(ctx, box.ID, func(*types.Placement) bool { return false }), f.Records.CreateReplica(ctx, record)))
	f.restore(f.b, f.c)
	f.wait(20*time.Second, f.b, f.c)
	return box.ID
}

func (f *fixture) wantOnlyOn(id types.SandboxID, node *servertest.Node, want types.SandboxState) {
	f.t.Helper()
	if got, err := f.Sandboxes.Get(f.t.Context(), id); err != nil || got.NodeID != node.ID || got.State != want {
		f.t.Errorf("the sandbox is %s on %s, %v; want %s on %s", got.State, got.NodeID, err, want, node.ID)
	}
	for _, other := range []*servertest.Node{f.a, f.b, f.c} {
		if other != node && other.Has(id) != agentv1.State_STATE_UNSPECIFIED {
			f.t.Errorf("the sandbox is also %s on %s", other.Has(id), other.ID)
		}
	}
}

func TestRunningSandboxMovedFromASilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		id := f.movedFromALostNode(true)
		f.wantOnlyOn(id, f.c, types.StateRunning)
		f.check(f.Restore.Finish(t.Context(), true))
		f.wait(time.Minute, f.b, f.c)
		f.join(f.a)
		f.wait(10*time.Second, f.a, f.b, f.c)
		f.wantOnlyOn(id, f.c, types.StateRunning)
	})
}

// TestPausedSandboxMovedFromASilentNode needs a confirmation, because the silent node may have recovered and resumed the sandbox since.
func TestPausedSandboxMovedFromASilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		id := f.movedFromALostNode(false)
		f.wantDifferences("node aaaaaa", "sandbox "+string(id))
		if _, _, err := f.Sandboxes.Connect(t.Context(), id, servertest.HourConnect()); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("resume before the restore is finished: %v, want ErrUnavailable", err)
		}
		f.check(f.Restore.Finish(t.Context(), true))
		f.wait(time.Minute, f.b, f.c)
		f.wantOnlyOn(id, f.c, types.StatePaused)
	})
}

func TestRemovalOfASilentNodeKeepsMovedSandboxes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		id := f.movedFromALostNode(false)
		f.check(f.Nodes.RemoveNode(t.Context(), string(f.a.ID), true))
		f.check(f.Restore.Finish(t.Context(), true))
		f.wait(time.Minute, f.b, f.c)
		f.wantOnlyOn(id, f.c, types.StatePaused)
	})
}
