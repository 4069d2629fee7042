package enginetest

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// save saves a guest into a new directory.
func save(t *testing.T, e engine.Engine, id types.SandboxID, spec engine.SaveSpec) string {
	t.Helper()
	spec.Dir = t.TempDir()
	saved, err := e.Save(timeoutContext(t), id, spec)
	if err != nil {
		t.Fatalf("save: %v", err)
	}
	if saved.Bytes <= 0 || saved.SharedBytes < 0 || saved.MemoryBytes < 0 || saved.MemoryBytes > saved.Bytes+saved.SharedBytes {
		t.Errorf("save: got %+v, want some bytes and nothing negative", saved)
	}
	return spec.Dir
}

func wantContents(t *testing.T, m Host, spec engine.Spec, memory, file string) {
	t.Helper()
	if gotMemory, gotFile := m.Get(t, spec); gotMemory != memory || gotFile != file {
		t.Errorf("guest %s has %q and %q, want %q and %q", spec.ID, gotMemory, gotFile, memory, file)
	}
}

// restore starts a copy of spec from the checkpoint in dir.
func restore(t *testing.T, m Host, e engine.Engine, spec engine.Spec, dir string) engine.Spec {
	t.Helper()
	s := m.RestoreSpec(t, spec, dir)
	start(t, e, s)
	return s
}

func testSaveMemory(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	start(t, e, spec)
	m.Put(t, spec, "memory one", "file one")
	dir := save(t, e, spec.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	wantContents(t, m, spec, "memory one", "file one")
	m.Put(t, spec, "memory two", "file two") // later than the checkpoint
	first, second := restore(t, m, e, spec, dir), restore(t, m, e, spec, dir)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	wantContents(t, m, first, "memory one", "file one")
	m.Put(t, first, "memory three", "file three")
	wantContents(t, m, second, "memory one", "file one")
	wantContents(t, m, first, "memory three", "file three")
	wantContents(t, m, spec, "memory two", "file two")
	for _, s := range []engine.Spec{first, second, spec} {
		stop(t, e, s.ID)
	}
	wantNoGuests(t, m, e)
}

func testSaveGenerations(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	start(t, e, spec)
	for i := range 4 {
		text := strings.Repeat("x", i+1)
		m.Put(t, spec, text, text)
		dir := save(t, e, spec.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: true})
		stop(t, e, spec.ID)
		spec = restore(t, m, e, spec, dir)
		wantContents(t, m, spec, text, text)
	}
	after := m.Open(t) // a restored guest is adopted like any other
	wantList(t, after, map[types.SandboxID]bool{spec.ID: true})
	save(t, after, spec.ID, engine.SaveSpec{Kind: engine.SaveMemory})
	stop(t, after, spec.ID)
	wantNoGuests(t, m, after)
}

func testSaveFiles(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	start(t, e, spec)
	m.Put(t, spec, "memory", "file")
	dir := save(t, e, spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	m.Put(t, spec, "other", "other")
	first := restore(t, m, e, spec, dir)
	wantContents(t, m, first, "", "file")
	second := restore(t, m, e, first, save(t, e, first.ID, engine.SaveSpec{Kind: fullest(e)}))
	wantContents(t, m, second, "", "file")
	third := restore(t, m, e, second, save(t, e, second.ID, engine.SaveSpec{Kind: engine.SaveFiles}))
	wantContents(t, m, third, "", "file")
	none := m.RestoreSpec(t, spec, dir)
	none.Args = nil
	if err := e.Start(timeoutContext(t), none); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("files-only checkpoint without a command: got %v, want ErrInvalid", err)
	}
	for _, s := range []engine.Spec{first, second, third, spec} {
		stop(t, e, s.ID)
	}
	wantNoGuests(t, m, e)
}

func testSaveLayer(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	start(t, e, spec)
	m.Put(t, spec, "memory", "the file's text")
	dir := save(t, e, spec.ID, engine.SaveSpec{Kind: engine.SaveLayer})
	if !layerHas(t, filepath.Join(dir, engine.LayerFile), "the file's text") {
		t.Error("no file of the layer has the text")
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 {
		t.Errorf("got %v, %v, want only the layer", entries, err)
	}
	if err := e.Start(timeoutContext(t), m.RestoreSpec(t, spec, dir)); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("start from a layer: got %v, want ErrInvalid", err)
	}
	wantContents(t, m, spec, "memory", "the file's text")
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

// layerHas reports whether an archive has a file whose content is exactly text.
func layerHas(t *testing.T, file, text string) bool {
	t.Helper()
	f, err := os.Open(file) //nolint:gosec // the test's own
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }() // read-only
	for tr := tar.NewReader(f); ; {
		_, err := tr.Next()
		if errors.Is(err, io.EOF) {
			return false
		}
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(io.LimitReader(tr, int64(len(text))+1)); err == nil && string(got) == text {
			return true
		}
	}
}

func testHold(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.StatefulSpec(t)
	start(t, e, spec)
	m.Put(t, spec, "memory", "file")
	for _, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles, engine.SaveLayer} {
		if !has(e, "save_"+string(kind)) {
			continue
		}
		save(t, e, spec.ID, engine.SaveSpec{Kind: kind, Hold: true})
		wantList(t, e, map[types.SandboxID]bool{spec.ID: true})
		if _, err := e.Stats(timeoutContext(t), spec.ID); err != nil {
			t.Errorf("stats: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if _, err := e.Wait(ctx, spec.ID); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("wait for a frozen guest: got %v, want DeadlineExceeded", err)
		}
		cancel()
		after := m.Open(t)
		for range 2 { // the second is a no-op
			if err := after.Thaw(timeoutContext(t), spec.ID); err != nil {
				t.Errorf("thaw: %v", err)
			}
		}
		wantContents(t, m, spec, "memory", "file")
	}
	save(t, e, spec.ID, engine.SaveSpec{Kind: fullest(e), Hold: true})
	save(t, e, spec.ID, engine.SaveSpec{Kind: fullest(e)})
	wantContents(t, m, spec, "memory", "file")
	save(t, e, spec.ID, engine.SaveSpec{Kind: fullest(e), Hold: true})
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

func testSaveRefuses(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	if _, err := e.Save(timeoutContext(t), spec.ID, engine.SaveSpec{Kind: fullest(e), Dir: t.TempDir()}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("save of an unknown guest: got %v, want ErrNotFound", err)
	}
	if err := e.Thaw(timeoutContext(t), spec.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("thaw of an unknown guest: got %v, want ErrNotFound", err)
	}
	start(t, e, spec)
	full := t.TempDir()
	if err := os.WriteFile(filepath.Join(full, "there"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		spec engine.SaveSpec
		want error
	}{
		{"kind", engine.SaveSpec{Kind: "else", Dir: t.TempDir()}, errdefs.ErrUnsupported},
		{"no directory", engine.SaveSpec{Kind: fullest(e), Dir: filepath.Join(full, "none")}, errdefs.ErrInvalid},
		{"full directory", engine.SaveSpec{Kind: fullest(e), Dir: full}, errdefs.ErrInvalid},
	} {
		if _, err := e.Save(timeoutContext(t), spec.ID, tt.spec); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, err, tt.want)
		}
	}
	stop(t, e, spec.ID)
	ended := m.ExitingSpec(t, 0)
	start(t, e, ended)
	wait(t, e, ended.ID)
	if _, err := e.Save(timeoutContext(t), ended.ID, engine.SaveSpec{Kind: fullest(e), Dir: t.TempDir()}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("save of an exited guest: got %v, want ErrNotFound", err)
	}
	stop(t, e, ended.ID)
	wantNoGuests(t, m, e)
}

func testCheckpointRefused(t *testing.T, m Host) {
	t.Helper()
	e, spec := m.Open(t), m.IdleSpec(t)
	start(t, e, spec)
	refused := func(what, dir string, want error) {
		t.Helper()
		s := m.IdleSpec(t)
		s.Checkpoint = dir
		if err := e.Start(timeoutContext(t), s); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", what, err, want)
		}
	}
	for _, kind := range slices.Compact([]engine.SaveKind{fullest(e), engine.SaveFiles}) {
		refused("empty directory", t.TempDir(), errdefs.ErrInvalid)
		dir := save(t, e, spec.ID, engine.SaveSpec{Kind: kind})
		damage(t, dir, func(what string) { refused(string(kind)+" "+what, dir, errdefs.ErrInvalid) })
		m.Age(t, dir)
		refused("another version's", dir, errdefs.ErrUnsupported)
	}
	dir := save(t, e, spec.ID, engine.SaveSpec{Kind: fullest(e)})
	other := m.IdleSpec(t)
	if other.Checkpoint = dir; has(e, "save_memory") {
		other.Limits.MemoryBytes *= 2
	} else {
		other.Limits.DiskBytes /= 2
	}
	if err := e.Start(timeoutContext(t), other); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("other limits: got %v, want ErrInvalid", err)
	}
	stop(t, e, spec.ID)
	wantNoGuests(t, m, e)
}

// damage calls f twice for each file of a checkpoint: with the file missing, and with it truncated.
func damage(t *testing.T, dir string, f func(what string)) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		raw, err := os.ReadFile(path) //nolint:gosec // the test's own
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		f(entry.Name() + " missing")
		for _, n := range []int{len(raw) / 2, len(raw)} { // the second pass restores the file
			if err := os.WriteFile(path, raw[:n], 0o600); err != nil { //nolint:gosec // as above
				t.Fatal(err)
			}
			if n < len(raw) {
				f(entry.Name() + " cut off")
			}
		}
	}
}
