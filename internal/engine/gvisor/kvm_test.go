//go:build kvm

package gvisor

import (
	"bytes"
	"fmt"
	"os"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestKVMCheckpointKeepsItsPlatform changes the setting between a save and a restore. The guest is large enough to have bases.
func TestKVMCheckpointKeepsItsPlatform(t *testing.T) {
	lab := newPageLab(t, newTestEnv(t))
	for _, kvm := range []bool{true, false} {
		lab.e.cfg.KVM = kvm
		lab.check(lab.e.Prestart(t.Context(), 1500))
		g := lab.boot(128)
		g.ask("keep before")
		g.ask("alloc 25165824")
		saved := g.snapshot()
		lab.e.cfg.KVM = !kvm
		clone := g.clone(saved)
		g.ask("keep after")
		clone.want("kept", "before")
		if m, err := readManifest(clone.snapshot()); err != nil || m.KVM != kvm || m.Format != formatBases {
			t.Errorf("a guest that booted with KVM = %t has the manifest %+v, %v", kvm, m, err)
		}
		running, err := lab.e.guests.Find(clone.spec.ID)
		lab.check(err)
		if maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", running.rec.PID)); err != nil || bytes.Contains(maps, []byte("kvm-vcpu")) != kvm {
			t.Errorf("KVM = %t does not match the mappings of the clone's sentry: %v", kvm, err)
		}
		g.stop()
		clone.stop()
	}
}

// TestKVM runs the conformance suite on gVisor's KVM platform.
func TestKVM(t *testing.T) {
	testEngine(t, func(e *Engine) engine.Engine {
		e.cfg.KVM = true
		return e
	})
}
