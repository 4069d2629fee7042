package mux_test

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/engine/mux"
)

// first implements every interface that the default engine needs.
type first struct {
	*fake.Engine
	engine.Prestarter
	engine.LockHolder
	engine.Addresser
	engine.Chowner
	engine.Extractor
	engine.Versioner
	engine.Sharer
}

// plain implements no optional interface.
type plain struct{ engine.Engine }

func spec(of types.Engine) engine.Spec {
	return engine.Spec{
		ID: types.NewSandboxID("testno"), Engine: of, RootFS: "/r", ScratchDir: "/s", Args: []string{"/rest"},
		Limits: types.Resources{MilliCPU: 1000, MemoryBytes: 64 << 20, DiskBytes: 64 << 20},
	}
}

func TestCallsAreRoutedByEngine(t *testing.T) {
	usual, other := fake.New(fake.NewHost()), fake.New(fake.NewHost())
	es := mux.New(first{Engine: usual}, map[types.Engine]engine.Engine{types.EngineQEMU: plain{other}})
	a, b := spec(""), spec(types.EngineQEMU)
	for _, s := range []engine.Spec{a, b} {
		if err := es.Start(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		if _, err := es.Stats(t.Context(), s.ID); err != nil {
			t.Errorf("stats of %s: %v", s.ID, err)
		}
	}
	for id, e := range map[types.SandboxID]engine.Engine{a.ID: usual, b.ID: other} {
		if list, err := e.List(t.Context()); err != nil || len(list) != 1 || list[0].ID != id {
			t.Errorf("got %+v, %v; want only %s", list, err, id)
		}
	}
	if list, err := es.List(t.Context()); err != nil || len(list) != 2 {
		t.Errorf("got %+v, %v; want both", list, err)
	}
	if err := es.Mount(t.Context(), b.ID, engine.Mount{Dir: t.TempDir(), Path: "/data"}); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("mount on an engine without mounts: got %v, want ErrUnsupported", err)
	}
	for _, s := range []engine.Spec{a, b} {
		if err := es.Stop(t.Context(), s.ID); err != nil {
			t.Error(err)
		}
	}
	if _, err := es.Wait(t.Context(), b.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("wait after stop: got %v, want ErrNotFound", err)
	}
	if err := es.Start(t.Context(), spec("xen")); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("unknown engine: got %v, want ErrUnsupported", err)
	}
}
