package migration

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/admission"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// viewOf returns three ready nodes, the first of which has a paused sandbox.
func viewOf() *copyView {
	node := func(id types.NodeID, load float64) nodeView {
		return nodeView{id: id, ready: true, schedulable: true, load: load, has: map[string]struct{}{}, replicas: map[string]time.Time{}}
	}
	return &copyView{
		now: time.Unix(10_000, 0), nodes: []nodeView{node("a", 0), node("b", 0.5), node("c", 0.2)},
		paused:  []types.Sandbox{{ID: "s", NodeID: "a", State: types.StatePaused, Generation: 4, Checkpoint: "p"}},
		records: map[types.SandboxID]types.Replica{}, popular: map[string]bool{}, limits: cluster.Limits{SnapshotReplicas: 2}.WithDefaults(),
		skip: func(string) bool { return false }, lostAtHome: func(types.SandboxID) bool { return false },
		alive: func(id types.SandboxID) bool { return id == "s" },
	}
}

func compatibilityOf(arch, version string) *types.Compatibility {
	return &types.Compatibility{Architecture: arch, EngineVersion: version}
}

func addReplicaRecord(v *copyView) types.Replica {
	r := types.Replica{ID: "s", Home: "a", Generation: 4, Checkpoint: "p", Holders: []types.NodeID{"c"}}
	v.records["s"] = r
	v.nodes[2].replicas["p"] = time.Unix(9_000, 0)
	return r
}

// lost makes the sandbox's node report that it no longer has it.
func lost(v *copyView) {
	v.lostAtHome = func(types.SandboxID) bool { return true }
	v.paused[0].Checkpoint = ""
}

func TestUnrecordedReplicas(t *testing.T) {
	v := viewOf()
	addReplicaRecord(v) // generation 4 of the sandbox s
	b := &v.nodes[1]
	b.firstSeen = v.now
	for _, checkpoint := range []string{"pause-s-2-old", "pause-s-9-new", "pause-other-2-x", "pause-alive-2-x"} {
		b.replicas[checkpoint] = time.Unix(9_000, 0)
	}
	got := v.unrecordedReplicas(func(id types.SandboxID) bool { return id == "alive" })
	if diff := cmp.Diff(map[string]types.NodeID{"pause-s-9-new": "b", "pause-other-2-x": "b"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestPlanCopies(t *testing.T) {
	tests := []struct {
		name   string
		change func(*copyView)
		want   []string
	}{
		{"copied to the least used", func(*copyView) {}, []string{"guard/c/s"}},
		{"not to a node that is cordoned", func(v *copyView) { v.nodes[2].schedulable = false }, []string{"guard/b/s"}},
		{"not to an incompatible node", func(v *copyView) {
			v.nodes[0].compat, v.nodes[1].compat, v.nodes[2].compat = compatibilityOf("amd64", "v1"), compatibilityOf("arm64", "v1"), compatibilityOf("amd64", "v2")
		}, nil},
		{"only to a node that has its engine", func(v *copyView) {
			v.paused[0].Engine, v.nodes[1].engines = types.EngineQEMU, []string{"qemu", "qemu-sandbox"}
			v.nodes[2].engines = []string{"qemu"}
		}, []string{"guard/b/s"}},
		{"recovered only where its engine is", func(v *copyView) {
			r := addReplicaRecord(v)
			r.Bucket, r.Engine = true, types.EngineQEMU
			v.records["s"] = r
			v.nodes[0].ready, v.nodes[0].lost = false, true
			v.nodes[1].engines = []string{"qemu-sandbox"}
		}, []string{"recover/b/s"}},
		{"only where its selector allows", func(v *copyView) {
			v.paused[0].Metadata = map[string]string{cluster.KeyNodeSelector: "zone=us"}
			v.nodes[1].labels, v.nodes[2].labels = map[string]string{"zone": "us"}, map[string]string{"zone": "eu"}
		}, []string{"guard/b/s"}},
		{"only where its template's selector allows", func(v *copyView) {
			v.paused[0].TemplateID, v.templates = "t", []types.Template{{ID: "t", NodeSelector: "zone=us"}}
		}, nil},
		{"not where a taint forbids it", func(v *copyView) {
			v.nodes[2].taints = []types.Taint{{Key: "gpu", Effect: types.NoSchedule}}
		}, []string{"guard/b/s"}},
		{"recovered only where its selector allows", func(v *copyView) {
			r := addReplicaRecord(v)
			r.Bucket, r.Where = true, map[string]string{cluster.KeyNodeSelector: "zone=us"}
			v.records["s"] = r
			v.nodes[0].ready, v.nodes[0].lost = false, true
			v.nodes[1].labels, v.nodes[2].labels = map[string]string{"zone": "us"}, map[string]string{"zone": "eu"}
		}, []string{"recover/b/s"}},
		{"not after a recent failure", func(v *copyView) { v.skip = func(key string) bool { return key == "guard/c/s" } }, []string{"guard/b/s"}},
		{"not from an unreachable node", func(v *copyView) { v.nodes[0].ready = false }, nil},
		{"to the bucket too", func(v *copyView) { v.limits.Bucket = true }, []string{"guard//s", "guard/c/s"}},
		{"enough", func(v *copyView) { addReplicaRecord(v) }, nil},
		{"replica node is lost", func(v *copyView) { addReplicaRecord(v); v.nodes[2].ready, v.nodes[2].lost = false, true }, []string{"guard/b/ss"}},
		{"stale record", func(v *copyView) { addReplicaRecord(v); v.paused[0].Generation = 6 }, []string{"unrecord//s", "guard/c/s"}},
		{"sandbox is running", func(v *copyView) { addReplicaRecord(v); v.paused = nil }, []string{"unrecord//s"}},
		{"home node is unreachable", func(v *copyView) { addReplicaRecord(v); v.nodes[0].ready = false }, nil},
		{"home node is lost", func(v *copyView) { addReplicaRecord(v); v.nodes[0].ready, v.nodes[0].lost = false, true }, []string{"recover/c/s"}},
		{"replica node is now incompatible", func(v *copyView) {
			r := addReplicaRecord(v)
			r.MadeOn = compatibilityOf("amd64", "v1")
			v.records["s"] = r
			v.nodes[0].ready, v.nodes[0].lost = false, true
			v.nodes[0].compat, v.nodes[2].compat = compatibilityOf("amd64", "v2"), compatibilityOf("amd64", "v2")
		}, nil},
		{"home node is now incompatible", func(v *copyView) {
			r := addReplicaRecord(v)
			r.MadeOn, r.Bucket, r.Holders = compatibilityOf("amd64", "v1"), true, nil
			v.records["s"] = r
			v.nodes[0].ready, v.nodes[0].lost, v.nodes[0].compat = false, true, compatibilityOf("amd64", "v2")
			v.nodes[1].compat, v.nodes[2].compat = compatibilityOf("amd64", "v1"), compatibilityOf("amd64", "v2")
		}, []string{"recover/b/s"}},
		{"home node was removed", func(v *copyView) { addReplicaRecord(v); v.nodes = v.nodes[1:] }, []string{"recover/c/s"}},
		{"no copy is available", func(v *copyView) { addReplicaRecord(v); v.nodes = v.nodes[1:]; v.nodes[1].ready = false }, nil},
		{"copy in the bucket", func(v *copyView) {
			r := addReplicaRecord(v)
			r.Bucket, r.Holders = true, nil
			v.records["s"] = r
			v.nodes = v.nodes[1:]
		}, []string{"recover/c/s"}},
		{"interrupted recovery", func(v *copyView) {
			r := addReplicaRecord(v)
			r.Home, r.Returning, r.Holders = "c", true, nil
			v.records["s"] = r
			v.paused = nil
		}, []string{"finish/c/s"}},
		{"missing on the home node", func(v *copyView) { addReplicaRecord(v); lost(v) }, []string{"recover/c/s"}},
		{"missing on the home node, no other copy", func(v *copyView) { addReplicaRecord(v); lost(v); clear(v.nodes[2].replicas) }, nil},
		{"missing on the home node, copy in bucket", func(v *copyView) {
			r := addReplicaRecord(v)
			r.Bucket, r.Holders = true, nil
			v.records["s"] = r
			lost(v)
			v.nodes = v.nodes[:1]
			clear(v.nodes[0].replicas)
		}, []string{"recover/a/s"}},
		{"missing on a replica node", func(v *copyView) { addReplicaRecord(v); clear(v.nodes[2].replicas) }, []string{"guard/c/ss"}},
		{"unreferenced bucket object", func(v *copyView) { v.stored = []string{"old", "p"}; addReplicaRecord(v) }, []string{"unstore/a/old"}},
		{"bucket deletion in progress", func(v *copyView) {
			v.stored, v.writing, v.limits.Bucket = []string{"p"}, map[string]struct{}{"p": {}}, true
			addReplicaRecord(v)
		}, nil},
		{"upload due, may already be in the bucket", func(v *copyView) { v.stored, v.limits.Bucket = []string{"p"}, true; addReplicaRecord(v) }, []string{"guard//ss"}},
		{"unreferenced replica", func(v *copyView) { addReplicaRecord(v); v.nodes[1].replicas["old"] = time.Unix(9_000, 0) }, []string{"forget/b/old"}},
		{"recent unrecorded replica", func(v *copyView) { addReplicaRecord(v); v.nodes[1].replicas["old"] = time.Unix(9_990, 0) }, nil},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			v := viewOf()
			tt.change(v)
			var got []string
			for _, j := range planCopies(v, 10) {
				got = append(got, j.key())
			}
			if d := cmp.Diff(tt.want, got); d != "" {
				t.Errorf("-want +got:\n%s", d)
			}
		})
	}
}

func TestPlanCopiesIsBounded(t *testing.T) {
	v := viewOf()
	for i := range 1000 {
		id := types.SandboxID(fmt.Sprint("x", i))
		v.paused = append(v.paused, types.Sandbox{ID: id, NodeID: "a", State: types.StatePaused, Generation: 1, Checkpoint: string(id)})
	}
	if n := len(planCopies(v, 4)); n != 4 {
		t.Errorf("%d jobs", n)
	}
}

func TestPlanSpreads(t *testing.T) {
	all, two := -1, 2
	build := types.Build{ID: "b1", State: types.BuildReady, ImageDigest: "sha256:1"}
	for name, tt := range map[string]struct {
		change func(*copyView, *types.Template)
		want   int
	}{
		"on demand":      {func(*copyView, *types.Template) {}, 0},
		"all":            {func(_ *copyView, t *types.Template) { t.Placement = &all }, 2},
		"two":            {func(_ *copyView, t *types.Template) { t.Placement = &two }, 1},
		"on all nodes":   {func(v *copyView, _ *types.Template) { v.limits.TemplatePlacement = -1 }, 2},
		"a snapshot":     {func(_ *copyView, t *types.Template) { t.Kind = types.TemplateSnapshot }, 1},
		"popular":        {func(v *copyView, _ *types.Template) { v.popular["b1"], v.nodes[1].joined = true, true }, 1},
		"untagged":       {func(_ *copyView, t *types.Template) { t.Placement, t.Tags = &all, nil }, 0},
		"no node has it": {func(v *copyView, t *types.Template) { t.Placement = &all; clear(v.nodes[0].has) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			v := viewOf()
			v.paused = nil
			v.nodes[0].has["sha256:1"] = struct{}{}
			template := types.Template{ID: "t", Builds: []types.Build{build}, Tags: map[string]types.Tag{"default": {BuildID: "b1"}}}
			tt.change(v, &template)
			v.templates = []types.Template{template}
			if got := planCopies(v, 10); len(got) != tt.want {
				t.Errorf("%d jobs: %+v", len(got), got)
			}
		})
	}
}

// Unneeded replicas are deleted even from a node that reconnects repeatedly.
func TestReplicasAgeAcrossRegistrations(t *testing.T) {
	p, first := newCopies(), time.Unix(1000, 0)
	p.Registered("n", []string{"a", "b"}, first)
	later := first.Add(replicaGrace / 2)
	p.Registered("n", []string{"a", "c"}, later)
	want := map[string]time.Time{"a": first, "c": later}
	if diff := cmp.Diff(want, p.replicas["n"]); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestPausedFilesDoNotGoToAnOlderGVisor(t *testing.T) {
	updated := compatibilityOf("amd64", "v0.0.0-20260915211658-a6f909f08a72")
	made := admission.RestoreNeeds(&types.Sandbox{PausedKind: types.CheckpointFiles, EngineVersion: updated.EngineVersion}, updated)
	if !updated.CanRestore(made) || compatibilityOf("amd64", types.FirstGVisor).CanRestore(made) {
		t.Errorf("the files need %+v; want their own gVisor version or a newer one", made)
	}
}
