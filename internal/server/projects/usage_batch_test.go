package projects

import (
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// A server can fail after any batch. The CPU time in each must be that of its own runs, or the next server would count some twice.
func TestUsageBatchesAreSelfContained(t *testing.T) {
	const guests, projects = 10_000, 700
	var reserved []types.Usage
	var changes []cputime.Change
	for i := range guests {
		p, used := types.Project("p"+strconv.Itoa(i%projects)), time.Duration(i%7)*time.Second
		if i < projects {
			reserved = append(reserved, types.Usage{Project: p, Sandboxes: 1})
		}
		changes = append(changes, cputime.Change{Project: p, Added: used, Run: types.CountedRun{Used: used}})
	}
	runs, sandboxes := 0, 0.0
	for i, b := range batches(reserved, changes, time.Unix(60, 0)) {
		var counted, worked float64
		for _, r := range b.Runs {
			counted += r.Used.Seconds()
		}
		for _, u := range b.Usage {
			worked, sandboxes = worked+u.Worked, sandboxes+u.Sandboxes
		}
		if runs += len(b.Runs); worked != counted || max(len(b.Runs), len(b.Usage)) > types.MaxUsageItems {
			t.Errorf("batch %d has %d samples with %v s, and %d runs with %v s", i, len(b.Usage), worked, len(b.Runs), counted)
		}
	}
	if runs != guests || sandboxes != projects {
		t.Errorf("the batches have %d runs and %v sandbox seconds; want %d and %d", runs, sandboxes, guests, projects)
	}
}
