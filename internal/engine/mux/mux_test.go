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
	engine.GPUWatcher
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

func TestOptionalCallsReachTheGuestsEngine(t *testing.T) {
	host := fake.NewHost()
	es := mux.New(first{Engine: fake.New(fake.NewHost())}, map[types.Engine]engine.Engine{
		types.EngineQEMU: plain{fake.New(fake.NewHost())}, types.EngineContainer: fake.Salvaging{Engine: fake.New(host)},
	})
	vm, box := spec(types.EngineQEMU), spec(types.EngineContainer)
	for _, s := range []engine.Spec{vm, box} {
		if err := es.Start(t.Context(), s); err != nil {
			t.Fatal(err)
		}
	}
	if err := es.Mount(t.Context(), box.ID, engine.Mount{Dir: t.TempDir(), Path: "/data"}); err != nil {
		t.Errorf("mount: %v", err)
	}
	if err := es.Freeze(t.Context(), box.ID); err != nil || !host.Frozen(box.ID) {
		t.Errorf("freeze: %v; frozen: %t", err, host.Frozen(box.ID))
	}
	if err := es.Freeze(t.Context(), vm.ID); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("freeze on an engine without a freezer: got %v, want ErrUnsupported", err)
	}
	if err := es.Freeze(t.Context(), spec("").ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("freeze of a missing guest: got %v, want ErrNotFound", err)
	}
	if err := host.Crash(box.ID); err != nil {
		t.Fatal(err)
	}
	if saved, err := es.Salvage(t.Context(), box.ID, t.TempDir()); err != nil || saved.Bytes == 0 {
		t.Errorf("salvage: got %+v, %v", saved, err)
	}
	if _, err := es.Salvage(t.Context(), vm.ID, t.TempDir()); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("salvage on an engine that retains no files: got %v, want ErrNotFound", err)
	}
}
