package harness

import (
	"errors"
	"io/fs"
	"os"
	"strconv"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

// SetCPUWeight gives the daemon's sandboxes the CPU share of n busy threads. They all share one parent cgroup, which by default gets
// the share of one thread. On a busy test host, that starves a test that runs CPU-bound work in its sandboxes.
func (d *Daemon) SetCPUWeight(n int) {
	d.tb.Helper()
	setCPUWeight(d.tb, d.Client(), n)
}

// SetCPUWeight is [Daemon.SetCPUWeight] for a cluster with one node.
func (c *Cluster) SetCPUWeight(n int) {
	c.tb.Helper()
	setCPUWeight(c.tb, c.Client(), n)
}

func setCPUWeight(tb testing.TB, api *client.Client, n int) {
	tb.Helper()
	nodes, err := api.ListNodes(tb.Context())
	if err != nil || len(nodes) != 1 {
		tb.Fatalf("find the daemon's node: %d nodes, %v", len(nodes), err)
	}
	group := "cloister-" + nodes[0].ID
	err = os.WriteFile("/sys/fs/cgroup/cpu/"+group+"/cpu.shares", []byte(strconv.Itoa(n*1024)), 0)
	if errors.Is(err, fs.ErrNotExist) { // cgroups v2
		err = os.WriteFile("/sys/fs/cgroup/"+group+"/cpu.weight", []byte(strconv.Itoa(n*100)), 0)
	}
	if err != nil {
		tb.Fatal(err)
	}
}
