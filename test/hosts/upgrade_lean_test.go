package hosts_test

import (
	"context"
	"os"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestLeanBinaryStrandsNothing upgrades from 0.2 with a binary that lacks the sentry for its checkpoints.
func TestLeanBinaryStrandsNothing(t *testing.T) {
	harness.NeedRoot(t)
	old := harness.Release(t, harness.Release02)
	lean, _ := harness.Variant(t, t.TempDir(), "l", harness.LacksFirstSentry())
	use := func(t *testing.T, c *harness.Cluster, program string) {
		t.Helper()
		if c.Server.Running() {
			c.Server.Signal(os.Interrupt)
		}
		c.Server.Use(program)
		c.Server.Again()
		c.Wait("the node", func(ctx context.Context) bool { return nodeState(ctx, c, c.Server) == "ready" })
	}
	wantRejected := func(t *testing.T, c *harness.Cluster, need string) {
		t.Helper()
		c.Server.Signal(os.Interrupt)
		c.Server.Use(lean)
		out, code := c.Server.AgainUntilExit(t.Context())
		hasAll(t, out, code, 6, "lacks the sentry", need, "make build")
	}

	t.Run("only a warm pool", func(t *testing.T) {
		c := harness.NewCluster(t, harness.Shape{AllInOne: true, Program: old})
		mustRun(t, c.Server, "sandbox", "kill", pinnedSandbox(t, c, "", c.Server).ID)
		use(t, c, lean)
		out, code := c.Server.CLI(t.Context(), "version")
		hasAll(t, out, code, 0, "lacks: sentry for checkpoints of 0.1 to 0.3")
	})
	t.Run("the sentry of 0.3 suffices", func(t *testing.T) {
		c := harness.NewCluster(t, harness.Shape{AllInOne: true, Programs: []string{workloadDir}, Program: harness.Release(t, harness.Release03)})
		id := pinnedSandbox(t, c, "", c.Server).ID
		work(t, c, c.Server, id)
		mustRun(t, c.Server, "sandbox", "pause", id)
		use(t, c, lean)
		mustRun(t, c.Server, "sandbox", "resume", id)
		awaitWork(t, c.Server, id)
		checkWork(t, c, c.Server, id)
	})
	t.Run("sandboxes", func(t *testing.T) {
		c := harness.NewCluster(t, harness.Shape{AllInOne: true, Programs: []string{workloadDir}, Program: old})
		id := pinnedSandbox(t, c, "", c.Server).ID
		work(t, c, c.Server, id)
		wantRejected(t, c, "sandbox "+id)
		use(t, c, old)
		mustRun(t, c.Server, "sandbox", "pause", id)
		wantRejected(t, c, "checkpoint ")
		use(t, c, harness.Binary(t)) // leaves the sentry on the node
		use(t, c, lean)
		mustRun(t, c.Server, "sandbox", "resume", id)
		awaitWork(t, c.Server, id)
		checkWork(t, c, c.Server, id)
	})
	t.Run("bucket", func(t *testing.T) {
		const bucketAt = "10.99.0.12:9000" // the address of the third host
		c := harness.NewCluster(t, harness.Shape{Nodes: 1, Program: old, Flags: []string{
			"--snapshot-replicas", "1", "--s3-endpoint", "http://" + bucketAt, "--s3-bucket", "kept", "--s3-access-key", "key", "--s3-secret-key", "secret",
		}})
		c.ServeBucket(bucketAt)
		id := sandboxOn(t, c, c.Nodes[0]).ID
		mustRun(t, c.Server, "sandbox", "pause", id)
		c.Wait("a copy", func(context.Context) bool { return hasReplica(t, c, id) })
		wantRejected(t, c, "the bucket has 1")
	})
}
