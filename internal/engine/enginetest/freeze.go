package enginetest

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
)

func testFreeze(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	freezer, ok := e.(interface {
		engine.Freezer
		engine.Meter
	})
	if !ok {
		t.Fatal("the engine cannot freeze guests")
	}
	if err := freezer.Freeze(timeoutContext(t), spec.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("freeze of an unknown guest: got %v, want ErrNotFound", err)
	}
	start(t, e, spec)
	m.Put(t, spec, "memory", "file")
	freeze := func() {
		if err := freezer.Freeze(timeoutContext(t), spec.ID); err != nil {
			t.Fatalf("freeze: %v", err)
		}
	}
	freeze()
	freeze() // one Thaw undoes both
	if _, err := freezer.Footprint(spec.ID); err != nil {
		t.Errorf("footprint of a frozen guest: %v", err)
	}
	if err := m.Open(t).Thaw(timeoutContext(t), spec.ID); err != nil {
		t.Errorf("thaw after a restart: %v", err)
	}
	wantContents(t, m, spec, "memory", "file")
	freeze()
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}
