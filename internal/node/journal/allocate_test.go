package journal

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestAllocate checks that other allocations share the capacity with sandboxes.
func TestAllocate(t *testing.T) {
	j := open(t, types.Resources{MilliCPU: 2000, MemoryBytes: 2 << 30, DiskBytes: 10 << 30})
	size := types.Resources{MilliCPU: 1500, MemoryBytes: 1 << 30, DiskBytes: 1 << 30}
	if err := j.Allocate(t.Context(), "a machine", size); err != nil {
		t.Fatal(err)
	}
	if err := j.Allocate(t.Context(), "another one", size); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("claim beyond the capacity: %v", err)
	}
	if j.Fits(size) {
		t.Error("a sandbox fits into capacity that is already claimed")
	}
	if err := j.Adjust(t.Context(), types.Resources{}.Sub(size)); err != nil {
		t.Fatal(err)
	}
	if got := j.Totals().Allocated; got != (Amount{}) {
		t.Errorf("allocated after the release: %+v", got)
	}
	if err := j.Adjust(t.Context(), size.Add(size)); err != nil || j.Fits(types.Resources{MilliCPU: 1}) {
		t.Errorf("Adjust must succeed beyond the capacity: %v", err)
	}
}
