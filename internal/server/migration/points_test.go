package migration

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const oldPoint, newPoint = "pause-s-4-x", "pause-s-7-y"

// pointView is viewOf with a running sandbox on node a, whose point oldPoint is recorded on node c.
func pointView() *copyView {
	v := viewOf()
	box := types.Sandbox{ID: "s", NodeID: "a", State: types.StateRunning, Generation: 6, RecoveryPoint: types.RecoveryPoint{Checkpoint: oldPoint}}
	v.paused, v.pointed = nil, []types.Sandbox{box}
	v.points = map[types.SandboxID]cluster.PointRecord{
		"s": {Replica: types.Replica{ID: "s", Home: "a", Checkpoint: oldPoint, Holders: []types.NodeID{"c"}, Sandbox: &box}},
	}
	v.nodes[2].replicas[oldPoint] = time.Unix(9_000, 0)
	v.homeOf = func(types.SandboxID) types.NodeID { return "a" }
	v.sandbox = func(types.SandboxID) (types.Sandbox, bool) {
		if len(v.pointed) == 0 {
			return types.Sandbox{}, false
		}
		return v.pointed[0], true
	}
	return v
}

func planned(v *copyView) (keys []string) {
	for _, j := range planCopies(v, 10) {
		keys = append(keys, string(j.kind)+"/"+string(j.Node)+j.checkpoint)
	}
	return keys
}

func TestPlanPoints(t *testing.T) {
	removeHome := func(v *copyView) { v.nodes = v.nodes[1:] }
	for name, tt := range map[string]struct {
		change func(*copyView)
		want   []string
	}{
		"replicated":  {func(*copyView) {}, nil},
		"a new point": {func(v *copyView) { v.pointed[0].RecoveryPoint.Checkpoint = newPoint }, []string{"guard/c"}},
		"the old one goes immediately": {func(v *copyView) {
			r := v.points["s"]
			r.Checkpoint, v.pointed[0].RecoveryPoint.Checkpoint = newPoint, newPoint
			v.points["s"], v.nodes[2].replicas[newPoint], v.nodes[2].replicas[oldPoint] = r, v.now, v.now
		}, []string{"forget/c" + oldPoint}},
		"new rules": {func(v *copyView) { v.pointed[0].Egress = &types.EgressRules{Deny: []string{"0.0.0.0/0"}} }, []string{"save_point/"}},
		"the node is only down": {func(v *copyView) {
			v.nodes[0].ready, v.nodes[0].lost, v.pointed[0].State, v.pointed[0].Cause = false, true, types.StateLost, types.CauseNodeDown
		}, nil},
		"the node has the point itself": {func(v *copyView) { v.pointed[0].State = types.StateLost }, []string{"save_point/"}},
		"the node was removed":          {removeHome, []string{"promote_point/"}},
		"the node lacks the sandbox":    {func(v *copyView) { v.pointed = nil }, []string{"promote_point/"}},
		"not during a restore":          {func(v *copyView) { removeHome(v); v.restoring = true }, nil},
		"killed":                        {func(v *copyView) { removeHome(v); v.pointed[0].State = types.StateDeleted }, []string{"delete_point/"}},
		"no copy is left":               {func(v *copyView) { v.nodes = v.nodes[1:2] }, []string{"delete_point/"}},
		"promoted":                      {func(v *copyView) { removeHome(v); v.records["s"] = v.points["s"].Replica }, []string{"recover/c"}},
	} {
		v := pointView()
		tt.change(v)
		if diff := cmp.Diff(tt.want, planned(v)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestPlanForNodesThatLeave(t *testing.T) {
	ephemeral := func(v *copyView, nodes ...int) {
		for _, i := range nodes {
			v.nodes[i].labels = map[string]string{types.LabelEphemeral: "true"}
		}
	}
	leave := func(v *copyView, i int) { v.nodes[i].leaving, v.nodes[i].schedulable = true, false }
	snapshot := func(v *copyView) {
		v.paused, v.nodes[0].has["b1"] = nil, struct{}{}
		v.templates = []types.Template{{
			ID: "t", Kind: types.TemplateSnapshot, Tags: types.Tags{"default": {BuildID: "b1"}},
			Builds: []types.Build{{ID: "b1", State: types.BuildReady, Checkpoint: types.CheckpointFiles}},
		}}
	}
	for name, tt := range map[string]struct {
		change func(*copyView)
		want   []string
	}{
		"a permanent node is preferred":         {func(v *copyView) { ephemeral(v, 2) }, []string{"guard/b"}},
		"an ephemeral replica is not enough":    {func(v *copyView) { ephemeral(v, 2); addReplicaRecord(v) }, []string{"guard/b"}},
		"it has to do without a permanent node": {func(v *copyView) { ephemeral(v, 0, 1, 2); addReplicaRecord(v) }, nil},
		"never the only copy":                   {func(v *copyView) { ephemeral(v, 0); v.limits.SnapshotReplicas = 1 }, []string{"guard/c"}},
		"replicated although replicas are off":  {func(v *copyView) { leave(v, 0); v.limits.SnapshotReplicas = 1 }, []string{"guard/c"}},
		"handed over":                           {func(v *copyView) { leave(v, 0); addReplicaRecord(v) }, []string{"recover/c"}},
		"not to a node that leaves too":         {func(v *copyView) { leave(v, 0); leave(v, 2); addReplicaRecord(v) }, []string{"guard/b"}},
		"a snapshot leaves too":                 {func(v *copyView) { snapshot(v); ephemeral(v, 0, 1); v.limits.SnapshotReplicas = 1 }, []string{"spread/c"}},
	} {
		v := viewOf()
		tt.change(v)
		if diff := cmp.Diff(tt.want, planned(v)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}

	v := viewOf()
	leave(v, 0)
	if p := planEvacuations(v)["a"]; len(p.GetStored())+len(p.GetStuck()) > 0 {
		t.Errorf("before the copy: %v", p)
	}
	addReplicaRecord(v)
	if p := planEvacuations(v)["a"]; len(p.GetStored()) != 1 {
		t.Errorf("after the copy: %v", p)
	}
	leave(v, 1)
	leave(v, 2)
	if p := planEvacuations(v)["a"]; len(p.GetStored()) > 0 || len(p.GetStuck()) != 1 {
		t.Errorf("with all nodes leaving: %v", p)
	}
}
