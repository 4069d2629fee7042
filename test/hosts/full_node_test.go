package hosts_test

import (
	"os"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestFullNodeRestartsAndDrains leaves a node no free block. XFS then creates no file, not even a socket.
func TestFullNodeRestartsAndDrains(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Disk: "700M", XFS: true, Flags: []string{"--reserved-disk", "64MiB", "--sandbox-disk", "128MiB"}})
	full := c.Nodes[0]
	id := sandboxOn(t, c, full).ID
	mustRun(t, c.Server, "sandbox", "exec", id, "echo precious >a")
	full.Signal(os.Interrupt)
	if err := full.Fill(); err != nil {
		t.Fatal(err)
	}
	full.Again()
	if err := full.Fill(); err != nil { // takes the space that the start has released
		t.Fatal(err)
	}
	mustRun(t, c.Server, "node", "drain", full.Name, "--timeout", "1m")
	mustRun(t, c.Server, "sandbox", "exec", id, `[ "$(cat a)" = precious ]`)
	if err := full.Free(); err != nil {
		t.Fatal(err)
	}
}
