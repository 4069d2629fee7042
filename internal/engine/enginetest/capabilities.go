package enginetest

import (
	"errors"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// has reports whether the engine advertises a capability.
func has(e engine.Engine, capability string) bool {
	return slices.Contains(e.Caps().Capabilities, capability)
}

// fullest returns the kind of checkpoint that retains the most.
func fullest(e engine.Engine) engine.SaveKind {
	if has(e, "save_memory") {
		return engine.SaveMemory
	}
	return engine.SaveFiles
}

// with wraps a test of an optional capability. An engine without the capability must reject its use.
func with(capability string, run func(*testing.T, Host)) func(*testing.T, Host) {
	return func(t *testing.T, m Host) {
		t.Helper()
		if !has(m.Open(t), capability) {
			testUnsupported(t, m)
			return
		}
		run(t, m)
	}
}

// testUnsupported checks that an engine rejects unsupported operations without side effects.
func testUnsupported(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	if !has(e, "mounts") {
		other := m.IdleSpec(t)
		other.Mounts = []engine.Mount{{Dir: t.TempDir(), Path: "/data"}}
		if err := e.Start(timeoutContext(t), other); !errors.Is(err, errdefs.ErrUnsupported) {
			t.Errorf("start with a mount: got %v, want ErrUnsupported", err)
		}
		wantNoGuests(t, m, e)
	}
	start(t, e, spec)
	for _, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles, engine.SaveLayer} {
		if has(e, "save_"+string(kind)) {
			continue
		}
		if _, err := e.Save(timeoutContext(t), spec.ID, engine.SaveSpec{Kind: kind, Dir: t.TempDir()}); !errors.Is(err, errdefs.ErrUnsupported) {
			t.Errorf("save as %s: got %v, want ErrUnsupported", kind, err)
		}
	}
	wantList(t, e, map[types.SandboxID]bool{spec.ID: true})
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

func testCaps(t *testing.T, m Host) {
	t.Helper()
	known := map[string]bool{
		"disk_limit": true, "memory_limit": true, "cpu_limit": true, "cgroup_v1": true, "cgroup_v2": true, "kvm_platform": true, "kvm": true,
		"save_memory": true, "save_files": true, "save_layer": true, "mounts": true,
	}
	caps := m.Open(t).Caps()
	if caps.Name == "" || caps.Version == "" {
		t.Errorf("got %+v, want a name and a version", caps)
	}
	for _, c := range caps.Capabilities {
		if !known[c] {
			t.Errorf("capability %q is not in the closed set", c)
		}
	}
}
