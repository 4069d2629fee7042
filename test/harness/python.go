package harness

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Python returns the interpreter of a virtual environment with the packages of test/python/NAME. The first call on a host downloads
// them; test/script/python-env has the details.
func Python(tb testing.TB, name string) string {
	tb.Helper()
	var log bytes.Buffer
	cmd := exec.CommandContext(tb.Context(), filepath.Join(Root(), "test", "script", "python-env"), name) //nolint:gosec // the test's own command
	cmd.Stderr = &log
	out, err := cmd.Output()
	if err != nil {
		tb.Fatalf("install the Python packages of test/python/%s: %v\n%s", name, err, &log)
	}
	return strings.TrimSpace(string(out))
}
