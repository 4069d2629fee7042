package enginetest

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// testMounts checks mounts across start, save and restore. An engine without the capability must reject them.
func testMounts(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	one, two := t.TempDir(), t.TempDir()
	spec.Mounts = []engine.Mount{{Dir: one, Path: "/data"}, {Dir: two, Path: "/mnt/fixed", ReadOnly: true, Shared: true}}
	if !slices.Contains(e.Caps().Capabilities, "mounts") {
		if err := e.Start(timeoutContext(t), spec); !errors.Is(err, errdefs.ErrUnsupported) {
			t.Errorf("got %v, want ErrUnsupported", err)
		}
		return
	}
	put(t, filepath.Join(two, "given"), "given")
	start(t, e, spec)
	if err := m.Write(t, spec, "/data/x", "first"); err != nil {
		t.Errorf("write into a mount: %v", err)
	}
	if err := m.Write(t, spec, "/mnt/fixed/x", "first"); err == nil {
		t.Error("a guest wrote into a read-only mount")
	}
	wantFile(t, filepath.Join(one, "x"), "first")
	wantRead(t, m, spec, "/mnt/fixed/given", "given")
	checkpoint := save(t, e, spec.ID, engine.SaveSpec{Kind: fullest(e), Hold: true})
	stop(t, e, spec.ID)

	if has(e, "save_memory") {
		without := m.RestoreSpec(t, spec, checkpoint)
		without.Mounts = spec.Mounts[:1]
		if err := e.Start(timeoutContext(t), without); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("from a checkpoint, without one of its mounts: got %v, want ErrInvalid", err)
		}
	}
	other := m.RestoreSpec(t, spec, checkpoint) // with another directory, and one more mount
	put(t, filepath.Join(two, "x"), "second")
	other.Mounts = []engine.Mount{{Dir: two, Path: "/mnt/fixed", ReadOnly: true, Shared: true}, {Dir: two, Path: "/data"}, {Dir: one, Path: "/more"}}
	start(t, e, other)
	wantRead(t, m, other, "/data/x", "second")
	wantRead(t, m, other, "/more/x", "first")
	last := restore(t, m, e, other, save(t, e, other.ID, engine.SaveSpec{Kind: fullest(e)}))
	wantRead(t, m, last, "/more/x", "first")
	stop(t, e, other.ID)
	stop(t, e, last.ID)
	wantNoGuests(t, m, e)
}

// testMountLater adds a mount to a running guest, through an engine that did not start the guest.
func testMountLater(t *testing.T, m Host) {
	t.Helper()
	e, spec, dir := m.Open(t), m.StatefulSpec(t), t.TempDir()
	start(t, e, spec)
	after, ok := m.Open(t).(engine.Mounter)
	if !ok {
		if slices.Contains(e.Caps().Capabilities, "mounts") {
			t.Error("the engine has the mounts capability but does not implement Mounter")
		}
		stop(t, e, spec.ID)
		return
	}
	mount := engine.Mount{Dir: dir, Path: "/data/deep"}
	if err := after.Mount(timeoutContext(t), spec.ID, mount); err != nil {
		t.Fatalf("mount: %v", err)
	}
	if err := m.Write(t, spec, "/data/deep/x", "hello"); err != nil {
		t.Errorf("write into the mount: %v", err)
	}
	wantFile(t, filepath.Join(dir, "x"), "hello")
	for _, c := range []struct {
		name  string
		id    types.SandboxID
		mount engine.Mount
		want  error
	}{
		{"a second one at the same path", spec.ID, mount, errdefs.ErrConflict},
		{"a directory that does not exist", spec.ID, engine.Mount{Dir: filepath.Join(dir, "none"), Path: "/b"}, errdefs.ErrInvalid},
		{"a relative path", spec.ID, engine.Mount{Dir: dir, Path: "b"}, errdefs.ErrInvalid},
		{"an unknown guest", m.IdleSpec(t).ID, mount, errdefs.ErrNotFound},
	} {
		if err := after.Mount(timeoutContext(t), c.id, c.mount); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

// testUnmount removes an initial mount and then a later one, through an engine that did not start the guest.
func testUnmount(t *testing.T, m Host) {
	t.Helper()
	e, spec, dir := m.Open(t), m.StatefulSpec(t), t.TempDir()
	if !slices.Contains(e.Caps().Capabilities, "mounts") {
		return
	}
	spec.Mounts = []engine.Mount{{Dir: dir, Path: "/stays", Shared: true}, {Dir: dir, Path: "/data"}}
	start(t, e, spec)
	after, ok := m.Open(t).(interface {
		engine.Mounter
		engine.Unmounter
	})
	if !ok {
		t.Fatal("the engine has the mounts capability but does not implement Unmounter")
	}
	for _, text := range []string{"first", "second"} {
		ctx := timeoutContext(t)
		if err := errors.Join(m.Write(t, spec, "/data/x", text), after.Unmount(ctx, spec.ID, "/data"), after.Unmount(ctx, spec.ID, "/data")); err != nil {
			t.Fatalf("the %s mount: %v", text, err)
		}
		if got, _ := m.Read(t, spec, "/data/x"); got == text {
			t.Errorf("the guest reads %q from a removed mount", got)
		}
		wantRead(t, m, spec, "/stays/x", text)
		if err := after.Mount(ctx, spec.ID, spec.Mounts[1]); err != nil {
			t.Fatalf("mount again: %v", err)
		}
	}
	stop(t, e, spec.ID)
	if err := after.Unmount(timeoutContext(t), m.IdleSpec(t).ID, "/data"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("an unknown guest: got %v, want ErrNotFound", err)
	}
	wantNoGuests(t, m, e)
}

func put(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// wantFile checks the content of a file on the host.
func wantFile(t *testing.T, path, want string) {
	t.Helper()
	if raw, err := os.ReadFile(path); err != nil || string(raw) != want { //nolint:gosec // a test's own path
		t.Errorf("on the host: got %q, %v, want %q", raw, err, want)
	}
}

// wantRead checks what a guest reads.
func wantRead(t *testing.T, m Host, spec engine.Spec, path, want string) {
	t.Helper()
	if got, err := m.Read(t, spec, path); err != nil || got != want {
		t.Errorf("guest %s reads %q from %s, %v, want %q", spec.ID, got, path, err, want)
	}
}
