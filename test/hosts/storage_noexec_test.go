package hosts_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

func TestNoexecIsReported(t *testing.T) {
	m, tree := harness.NewLab(t).Machine("host"), harness.TinyTree(t)
	const script = `mount --bind -o noexec "$0" "$0" && exec timeout 120 "$@" 2>&1`
	for command, want := range map[string]int{"doctor": 1, "up": 6} {
		out, code := m.Run(t.Context(), "unshare", "--mount", "sh", "-c", script, m.Dir,
			harness.Binary(t), command, "--data-dir", m.DataDir(), "--storage", "dir", "--base-sources", "dir:"+tree)
		hasAll(t, out, code, want, "is mounted noexec", "set data-dir to a directory on")
	}
}
