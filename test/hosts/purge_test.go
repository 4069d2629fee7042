package hosts_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

func TestPurgeNamesTheFilesThatItKeeps(t *testing.T) {
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	notes := filepath.Join(d.DataDir(), "notes.txt")
	if err := os.WriteFile(notes, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	purge := func() string {
		out, err := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"down", "--purge"}, d.Flags...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return string(out)
	}
	if out := purge(); strings.Contains(out, "removed everything") || !strings.Contains(out, ": notes.txt\n") {
		t.Errorf("with another file: %s", out)
	}
	if err := os.Remove(notes); err != nil {
		t.Fatal(err)
	}
	if out := purge(); !strings.Contains(out, "removed everything") {
		t.Errorf("without other files: %s", out)
	}
}
