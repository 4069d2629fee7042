package harness

import (
	"context"
	"os"
	"path/filepath"
	"testing"
)

// Tree is a TinyTree with programs in /bin, which are the directories of commands, or the absolute paths of built ones.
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

// Launch runs `cloister launch` in the machine, in the background, and returns what it says. Its daemon gets the settings that each start gets.
func (m *Machine) Launch(ctx context.Context, args ...string) (string, int) {
	m.lab.tb.Helper()
	all := append([]string{"-c", `exec "$0" "$@" 2>&1`, m.binary, "launch", "--detach"}, m.settings()...)
	return m.Run(ctx, "sh", append(all, args...)...)
}

// Gather returns the cluster of machines that were launched; the first is its server.
func Gather(tb testing.TB, lab *Lab, machines ...*Machine) *Cluster {
	tb.Helper()
	tb.Cleanup(func() {
		for _, m := range machines {
			if text, err := os.ReadFile(filepath.Join(m.DataDir(), "cloister.log")); err == nil && tb.Failed() {
				tb.Logf("the log of %s ends:\n%s", m.Name, text[max(0, len(text)-maxShown):])
			}
		}
	})
	return &Cluster{Lab: lab, Server: machines[0], Nodes: machines, tb: tb}
}

// maxShown is how much of a machine's log is shown after a failure, in bytes.
const maxShown = 16 << 10
