package hosts_test

import (
	"context"
	"strings"
	"testing"

	"github.com/johannesboyne/gofakes3"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestClusterBucket recovers a paused sandbox from a bucket after the loss of the node that had its only copy on disk.
func TestClusterBucket(t *testing.T) {
	t.Parallel()
	const at = "10.99.0.13:9000" // the address of the fourth host
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Programs: []string{workloadDir}, Flags: fastFailureFlags(
		"--snapshot-replicas", "1", "--s3-endpoint", "http://"+at, "--s3-bucket", "kept", "--s3-access-key", "key", "--s3-secret-key", "secret",
	)})
	backend := c.ServeBucket(at)

	victim := c.Nodes[0]
	s := sandboxOn(t, c, victim)
	work(t, c, c.Server, s.ID)
	if _, err := c.Client().PauseSandbox(t.Context(), s.ID, ""); err != nil {
		t.Fatal(err)
	}
	c.Wait("a copy in the bucket", func(context.Context) bool { return hasReplica(t, c, s.ID) })
	if got := checkpointsIn(t, backend); got == 0 {
		t.Error("the bucket has no checkpoints")
	}
	victim.Kill()
	c.Wait("the sandbox on the other node", func(ctx context.Context) bool {
		got, err := c.Client().GetSandbox(ctx, s.ID)
		return err == nil && got.State == "paused" && c.Machine(got.NodeID) == c.Nodes[1]
	})
	if _, err := c.Client().ResumeSandbox(t.Context(), s.ID, client.ResumeSandboxRequest{}); err != nil {
		t.Fatal(err)
	}
	checkWork(t, c, c.Server, s.ID)
	mustRun(t, c.Server, "sandbox", "kill", s.ID)
	c.Wait("unreferenced objects to be deleted from the bucket", func(context.Context) bool { return checkpointsIn(t, backend) == 0 })
}

// checkpointsIn counts the checkpoint objects in the bucket.
func checkpointsIn(t *testing.T, b gofakes3.Backend) int {
	t.Helper()
	list, err := b.ListBucket("kept", nil, gofakes3.ListBucketPage{})
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, o := range list.Contents {
		if strings.Contains(o.Key, "checkpoints/") {
			n++
		}
	}
	return n
}
