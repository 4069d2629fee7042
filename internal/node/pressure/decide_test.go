package pressure

import (
	"math"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestDecide is the specification of admission. The floor is 1,000.
func TestDecide(t *testing.T) {
	var (
		alone    = projectState{}
		neighbor = projectState{sharedNode: true, hasNeighbors: true}
		cause    = projectState{sharedNode: true, hasNeighbors: true, balance: 1000}
		// onlyUser has the memory to itself, while another project has volumes on the node.
		onlyUser = projectState{sharedNode: true}
	)
	write, restore, rollback, begin := Request{Operation: Write}, Request{Operation: Restore}, Request{Operation: Rollback}, Request{Operation: start}
	pause := func(c types.Cause) Request { return Request{Operation: Pause, Cause: c} }
	interrupted := func(op Operation, c types.Cause) Request { return Request{Operation: op, Cause: c, Interrupted: true} }
	for _, c := range []struct {
		name        string
		request     Request
		bytes, free int64
		project     projectState
		want        verdict
	}{
		{"a write down to the floor", write, 500, 1500, cause, aboveFloor},
		{"a write across the floor", write, 501, 1500, cause, rejected},
		{"an empty write below the floor", write, 0, 999, cause, rejected},
		{"an absurd write", write, math.MaxInt64, -5, neighbor, rejected},
		{"a lone project gets no reserve", write, 1, 1000, alone, rejected},
		{"a neighbor gets a third of the reserve", write, 333, 1000, neighbor, fromReserve},
		{"a neighbor gets no more", write, 334, 1000, neighbor, rejected},
		{"its balance counts", write, 300, 1000, projectState{hasNeighbors: true, balance: 51}, rejected},
		{"no project gets the last quarter", write, 1, 250, neighbor, rejected},
		{"an unknown project gets no reserve", Request{Project: UnknownProject}, 1, 1000, neighbor, rejected},

		{"a pause that fits is reserved", pause(types.CauseShutdown), 500, 1500, cause, aboveFloor},
		{"a lone project's pause", pause(types.CauseRequest), 500, 900, alone, exempt},
		{"a neighbor's pause", pause(types.CauseRequest), 100, 900, neighbor, fromReserve},
		{"a requested pause", pause(types.CauseRequest), 100, 900, cause, rejected},
		{"a pause at the timeout", pause(types.CauseTimeout), 100, 900, cause, rejected},
		{"a pause for a quota", pause(types.CauseQuota), 100, 900, cause, rejected},
		{"a pause for a restart", pause(types.CauseRestart), 100, 900, cause, rejected},
		{"a pause for a move", pause(types.CauseMove), 100, 900, cause, exempt},
		{"a pause for an evacuation", pause(types.CauseEvacuation), 100, 900, cause, exempt},
		{"a pause to free memory", pause(types.CauseLowMemory), 100, 900, cause, exempt},
		{"a pause of a guest without memory", pause(types.CauseOutOfMemory), 100, 900, cause, exempt},

		{"a lone project's restore", restore, 500, 900, alone, exempt},
		{"a restore that fits", restore, 500, 1500, cause, aboveFloor},
		{"a neighbor's restore", restore, 100, 900, neighbor, fromReserve},
		{"a restore of the cause", restore, 0, 900, cause, rejected},
		{"a restore of a resource's only user", restore, 100, 900, onlyUser, rejected},
		{"a resume after a shutdown", interrupted(Restore, types.CauseShutdown), 500, 900, cause, exempt},
		{"a resume after a shortage of memory", interrupted(Restore, types.CauseLowMemory), 500, 900, cause, rejected},

		{"a lone project's rollback", rollback, 500, 900, alone, exempt},
		{"a rollback that frees space", rollback, -100, 900, cause, exempt},
		{"a rollback that takes more", rollback, 1, 900, cause, rejected},

		{"a start after the shortage", begin, 0, 1100, cause, exempt},
		{"a start before it has ended", begin, 0, 1099, cause, rejected},
		{"a lone project's start", begin, 0, 900, alone, rejected},
		{"a neighbor's start", begin, 0, 900, neighbor, fromReserve},
		{"a start in the last quarter", begin, 0, 249, neighbor, rejected},
		{"a start after a move", interrupted(start, types.CauseMove), 0, 900, cause, exempt},
	} {
		if got := decide(c.request, c.bytes, Level{Free: c.free, Floor: 1000}, c.project); got != c.want {
			t.Errorf("%s: verdict %d, want %d", c.name, got, c.want)
		}
	}
	if got := decide(write, math.MaxInt64, Level{}, alone); got != aboveFloor {
		t.Errorf("without a floor: verdict %d", got)
	}
}
