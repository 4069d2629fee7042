package harness

import (
	"context"
	"os"
	"path/filepath"
	"testing"
)

// Tree returns a TinyTree with additional programs in /bin. Each is the relative directory of a Go command, or the absolute path of a
// binary.
func Tree(tb testing.TB, programs ...string) string {
	tb.Helper()
	tree := TinyTree(tb)
	for _, dir := range programs {
		to := filepath.Join(tree, "bin", filepath.Base(dir))
		if !filepath.IsAbs(dir) {
			build(tb, dir, to)
		} else if err := command("cp", dir, to); err != nil {
			tb.Fatal(err)
		}
	}
	return tree
}

// Launch runs `cloister launch --detach` on the host, with the host's usual settings. It returns the combined output and the exit code.
func (m *Machine) Launch(ctx context.Context, args ...string) (string, int) {
	m.lab.tb.Helper()
	all := append([]string{"-c", `exec "$0" "$@" 2>&1`, m.binary, "launch", "--detach"}, m.settings()...)
	return m.Run(ctx, "sh", append(all, args...)...)
}

// Gather returns a Cluster for hosts that were started with Launch. The first host is the server.
func Gather(tb testing.TB, lab *Lab, machines ...*Machine) *Cluster {
	tb.Helper()
	tb.Cleanup(func() {
		for _, m := range machines {
			if text, err := os.ReadFile(filepath.Join(m.DataDir(), "cloister.log")); err == nil && tb.Failed() {
				tb.Logf("end of the log of %s:\n%s", m.Name, text[max(0, len(text)-maxShown):])
			}
		}
	})
	return &Cluster{Lab: lab, Server: machines[0], Servers: machines[:1], Nodes: machines, tb: tb}
}

// maxShown is the number of bytes of a host's log that a failed test prints.
const maxShown = 16 << 10
