package journal

import (
	"errors"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// gpuStep moves a sandbox to its next state. A paused one releases its GPUs before it resumes.
func gpuStep(t *testing.T, j *Journal, r Record, kill bool) (Record, error) {
	t.Helper()
	switch {
	case r.KeepsGPUs() && !kill:
		return j.ReleaseGPUs(t.Context(), r)
	case r.State == types.StatePaused && !kill:
		return j.Readmit(t.Context(), r)
	}
	r.GPUs = nil // the journal must not depend on the caller's copy
	r.State = map[types.SandboxState]types.SandboxState{
		types.StateCreating: types.StateRunning, types.StateResuming: types.StateRunning, types.StateRunning: types.StatePausing,
		types.StatePausing: types.StatePaused, types.StatePaused: types.StateStopping, types.StateStopping: types.StateDeleted,
	}[r.State]
	return j.Put(t.Context(), r)
}

func TestNoGPUIsClaimedTwice(t *testing.T) {
	opt := Options{Capacity: times(small(), 1000), GPUs: []string{"a", "b", "c", "d"}, NoReserve: true}
	opt.Capacity.GPUs = 4
	path := filepath.Join(t.TempDir(), "journal.db")
	j, live, random := openAt(t, path, opt), map[types.SandboxID]Record{}, rand.New(rand.NewPCG(1, 2))
	var order []types.SandboxID
	for step := range 1500 {
		var err error
		free, r := 4-j.Totals().Allocated.Resources.GPUs, j.newRecord()
		switch {
		case step%200 == 199:
			if err := j.Close(); err != nil {
				t.Fatal(err)
			}
			slices.Reverse(opt.GPUs)
			j = openAt(t, path, opt)
			continue
		case len(order) < 6:
			r.Resources.GPUs = random.Int64N(3)
			if r, _, err = j.Admit(t.Context(), r); err == nil {
				order = append(order, r.ID)
			} else {
				r.Resources.GPUs = 2 // the most that was asked
			}
			if err == nil || len(order) == 0 {
				break
			}
			fallthrough
		default:
			r, err = gpuStep(t, j, live[order[random.IntN(len(order))]], random.IntN(3) == 0)
		}
		switch {
		case errors.Is(err, errdefs.ErrExhausted) && r.Resources.GPUs > free:
			continue
		case err != nil:
			t.Fatalf("step %d, %d GPUs free: %v", step, free, err)
		case !r.Inactive() && !r.State.Ended() && int64(len(r.GPUs)) != r.Resources.GPUs:
			t.Fatalf("step %d: a %s sandbox of %d GPUs has %v", step, r.State, r.Resources.GPUs, r.GPUs)
		case r.State == types.StatePaused && live[r.ID].State == types.StatePausing && !slices.Equal(r.GPUs, live[r.ID].GPUs):
			t.Fatalf("step %d: the pause has freed GPUs that its guest still has", step)
		}
		if live[r.ID] = r; r.State.Ended() {
			order = slices.DeleteFunc(order, func(id types.SandboxID) bool { return id == r.ID })
		}
		var claimed []string
		for r := range maps.Values(live) {
			claimed = append(claimed, r.GPUs...)
		}
		slices.Sort(claimed)
		if n := len(claimed); n != len(slices.Compact(claimed)) || int64(n) != j.Totals().Allocated.Resources.GPUs {
			t.Fatalf("step %d: %d claims of %v, and %d are counted", step, n, claimed, j.Totals().Allocated.Resources.GPUs)
		}
	}
}

func TestWithdrawnGPUsBlockNoOtherSandbox(t *testing.T) {
	opt := Options{Capacity: times(small(), 10), GPUs: []string{"a"}}
	opt.Capacity.GPUs = 1
	path := filepath.Join(t.TempDir(), "journal.db")
	j := openAt(t, path, opt)
	r := j.newRecord()
	r.Resources.GPUs = 1
	if _, _, err := j.Admit(t.Context(), r); errors.Join(err, j.Close()) != nil {
		t.Fatal(err)
	}
	j = openAt(t, path, Options{Capacity: times(small(), 10)})
	if !j.Fits(small()) || j.Fits(r.Resources) {
		t.Errorf("without a GPU it fits: %t; with one: %t", j.Fits(small()), j.Fits(r.Resources))
	}
}
