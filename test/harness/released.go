package harness

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// The commits of the releases.
const (
	Release01 = "4987de9"
	Release02 = "3c3d1a0c"
)

// Released returns the binary of the oldest supported release.
func Released(tb testing.TB) string {
	tb.Helper()
	return Release(tb, Release01)
}

// Release returns the binary of a released commit. The first call on a host builds it from the git history and caches it.
func Release(tb testing.TB, released string) string {
	tb.Helper()
	defer Lock(tb, "released")()
	program := filepath.Join(cacheDir(tb), "released", released, "cloister")
	if _, err := os.Stat(program); err == nil {
		return program
	} else if !errors.Is(err, fs.ErrNotExist) {
		tb.Fatal(err)
	}
	tree := tb.TempDir()
	for _, command := range []string{
		`git archive ` + released + ` | tar -x -C "$0"`,
		`make -C "$0" build VERSION=` + released,
		`mkdir -p "$(dirname "$1")" && cp "$0/bin/cloister" "$1.new" && mv "$1.new" "$1"`,
	} {
		cmd := exec.CommandContext(tb.Context(), "bash", "-o", "pipefail", "-ec", command, tree, program) //nolint:gosec // the test's own commands
		cmd.Dir = Root()
		if out, err := cmd.CombinedOutput(); err != nil {
			tb.Fatalf("build the released binary: %s: %v\n%s", command, err, out)
		}
	}
	return program
}

// Use sets the binary for later starts.
func (d *Daemon) Use(program string) { d.binary = program }
