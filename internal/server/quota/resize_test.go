package quota_test

import (
	"math"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

func TestConcurrentResizesShareTheQuota(t *testing.T) {
	b := quota.NewTracker()
	b.Set("", types.Quota{MilliCPU: 3000})
	grow := func(id types.SandboxID) (*quota.Reservation, error) {
		b.Observe(&types.Sandbox{ID: id, State: types.StateRunning, Resources: types.Resources{MilliCPU: 1000}})
		return b.Take(t.Context(), quota.Request{Sandbox: id, Size: types.Resources{MilliCPU: 2000}})
	}
	first, err := grow("a")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := grow("b"); errdefs.CodeOf(err) != errdefs.CodeQuota {
		t.Errorf("during the first: got %v, want a full quota", err)
	}
	first.Cancel()
	if _, err := grow("b"); err != nil {
		t.Errorf("after the first has failed: %v", err)
	}
}

func TestHugeRequestDoesNotOverflowTheQuota(t *testing.T) {
	b := quota.NewTracker()
	b.Set("", types.Quota{MemoryBytes: 2 << 30, DiskBytes: 2 << 30})
	for _, id := range []types.SandboxID{"a", "b"} {
		b.Observe(&types.Sandbox{ID: id, State: types.StateRunning, Resources: types.Resources{MemoryBytes: 1 << 30, DiskBytes: 1 << 30}})
	}
	if _, err := b.Take(t.Context(), quota.Request{Sandbox: "a", Size: types.Resources{MemoryBytes: math.MaxInt64}}); errdefs.CodeOf(err) != errdefs.CodeQuota {
		t.Errorf("a resize: got %v, want a full quota", err)
	}
	if err := b.ChargeDisk("", math.MaxInt64); errdefs.CodeOf(err) != errdefs.CodeQuota {
		t.Errorf("a volume: got %v, want a full quota", err)
	}
}
