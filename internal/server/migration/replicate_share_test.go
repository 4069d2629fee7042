package migration

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// backlogView has many copies of the project greedy, and behind them another project's copy, a snapshot's copy and a deletion.
func backlogView() (v *copyView, others []string) {
	v = viewOf()
	for i := range 20 {
		id := types.SandboxID(fmt.Sprint("x", i))
		v.paused = slices.Insert(v.paused, 0, types.Sandbox{ID: id, Project: "greedy", NodeID: "a", State: types.StatePaused, Generation: 1, Checkpoint: string(id)})
	}
	v.nodes[0].has["sha256:1"], v.nodes[1].replicas["old"] = struct{}{}, time.Unix(9_000, 0)
	v.templates = []types.Template{{
		ID: "t", Kind: types.TemplateSnapshot, Builds: []types.Build{{ID: "b1", State: types.BuildReady, ImageDigest: "sha256:1"}},
		Tags: map[string]types.Tag{"default": {BuildID: "b1"}},
	}}
	return v, []string{"guard/c/s", "spread/b/b1", "forget/b/old"}
}

func wantJobs(t *testing.T, jobs []Job, keys []string) {
	t.Helper()
	for _, key := range keys {
		if !slices.ContainsFunc(jobs, func(j Job) bool { return j.key() == key }) {
			t.Errorf("%s got no slot", key)
		}
	}
}

func TestBacklogSharesTheSlots(t *testing.T) {
	v, others := backlogView()
	wantJobs(t, planCopies(v, maxCopies), others)
}

func TestSlowCopiesBlockOnlyTheirLane(t *testing.T) {
	v, others := backlogView()
	v.lanes = map[lane]laneUse{{project: "greedy", kind: jobReplicate}: {running: maxCopies}}
	jobs := planCopies(v, 0)
	if wantJobs(t, jobs, others); len(jobs) != len(others) {
		t.Errorf("%d jobs, want %d", len(jobs), len(others))
	}
}

func TestLanesTakeTurnsInTheLastSlot(t *testing.T) {
	v, others := backlogView()
	state := newCopies()
	var jobs []Job
	for i := range len(others) + 1 {
		v.lanes = state.lanes
		jobs = append(jobs, planCopies(v, 1-spareSlots)...)
		state.begin(&jobs[i])
		state.end(&jobs[i], nil, v.now)
	}
	wantJobs(t, jobs, others)
}

func TestOnlyEvacuationsCopyIntoTheReserve(t *testing.T) {
	for leaving, want := range map[bool]string{false: "default", true: ""} {
		v := viewOf()
		v.nodes[0].leaving = leaving
		if jobs := planCopies(v, 1); len(jobs) != 1 || jobs[0].payer() != want {
			t.Errorf("leaving: %v: got %+v, want one job for %q", leaving, jobs, want)
		}
	}
}
