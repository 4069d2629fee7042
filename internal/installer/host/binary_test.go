package host

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
)

// TestForeignBinary checks that an unrelated binary fails the check, and is backed up if the check is ignored.
func TestForeignBinary(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "cloister")
	if found := checkBinary(name); len(found) > 0 {
		t.Errorf("findings without a binary: %+v; want none", found)
	}
	if err := os.WriteFile(name, []byte("#!/bin/sh\necho mine\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if found := checkBinary(name); len(found) != 1 || found[0].Level != preflight.LevelFail || !strings.Contains(found[0].Remedy, "cloister.before") {
		t.Errorf("%+v", found)
	}
	w := &worker{cfg: &config.Config{DataDir: filepath.Join(dir, "data")}}
	if err := errors.Join(backUpForeign(name), backUpForeign(name), w.write(name, "new", 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := backUpForeign(name); err == nil || !strings.Contains(err.Error(), "move one of them away") {
		t.Errorf("second backup: %v; want an error that protects the first", err)
	}
	kept, err := os.ReadFile(backupPath(name))
	made, madeErr := w.createdFiles()
	if err != nil || madeErr != nil || string(kept) != "#!/bin/sh\necho mine\n" || !slices.Equal(made, []string{name}) {
		t.Errorf("backup contains %q, created files %q, %v", kept, made, errors.Join(err, madeErr))
	}
}

// TestLeftovers checks the list of files that remain after a removal.
func TestLeftovers(t *testing.T) {
	dir := t.TempDir()
	w := &worker{cfg: &config.Config{DataDir: filepath.Join(dir, "data")}}
	program, mine := filepath.Join(dir, "cloister"), filepath.Join(w.cfg.DataDir, "mine")
	if got := leftovers(w.cfg.DataDir, program); len(got) > 0 {
		t.Errorf("%q; want nothing", got)
	}
	if err := errors.Join(os.MkdirAll(filepath.Join(w.cfg.DataDir, "lost+found"), 0o700), os.WriteFile(mine, nil, 0o600), os.WriteFile(program, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if got := leftovers(w.cfg.DataDir, program); !slices.Equal(got, []string{mine, program}) {
		t.Errorf("%q", got)
	}
}
