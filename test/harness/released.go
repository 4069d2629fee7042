package harness

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// released is the commit of the oldest version whose data later ones open.
const released = "4987de9"

// Released returns the program of the oldest version whose data this one opens, built from the repository's history where that has not
// been done on this machine.
func Released(tb testing.TB) string {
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
		cmd := exec.CommandContext(tb.Context(), "bash", "-o", "pipefail", "-ec", command, tree, program) //nolint:gosec // the test's own words
		cmd.Dir = Root()
		if out, err := cmd.CombinedOutput(); err != nil {
			tb.Fatalf("build the released program: %s: %v\n%s", command, err, out)
		}
	}
	return program
}

// Use has the next starts run another program.
func (d *Daemon) Use(program string) { d.binary = program }
