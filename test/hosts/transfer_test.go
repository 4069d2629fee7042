package hosts_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// loggedBytes waits for the nth log line with a message, and returns its field "bytes".
func loggedBytes(t *testing.T, message string, n int, hosts ...*harness.Machine) int64 {
	t.Helper()
	var lines []string
	harness.Eventually(t, func(context.Context) error {
		lines = nil
		for _, m := range hosts {
			lines = append(lines, m.LogLines(`"msg":"`+message+`"`, 100)...)
		}
		if len(lines) != n {
			return fmt.Errorf("%q was logged %d times, want %d", message, len(lines), n)
		}
		return nil
	})
	var line struct{ Bytes int64 }
	if err := json.Unmarshal([]byte(lines[n-1]), &line); err != nil {
		t.Fatal(err)
	}
	t.Log(lines[n-1])
	return line.Bytes
}

func TestTransfersSendOnlyChanges(t *testing.T) {
	t.Run("pauses", transferPauses)
	t.Run("moves", transferMoves)
	t.Run("forks", transferForks)
}

// transferForks copies and moves forks to a node and a bucket that have only a relative.
func transferForks(t *testing.T) {
	const at, files, changes = "10.99.0.13:9000", 128 << 20, 40 << 20 // the fourth host has the bucket
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Flags: []string{
		"--s3-endpoint", "http://" + at, "--s3-bucket", "kept", "--s3-access-key", "key", "--s3-secret-key", "secret",
	}})
	c.ServeBucket(at)
	parent := sandboxOn(t, c, c.Nodes[0]).ID
	mustRun(t, c.Server, "sandbox", "exec", parent, fmt.Sprintf("head -c %d /dev/urandom >large; sha256sum large >sums", files))
	forks := strings.Fields(mustRun(t, c.Server, "sandbox", "fork", parent, "--count", "2"))
	for i, id := range []string{parent, forks[0]} {
		mustRun(t, c.Server, "sandbox", "pause", id)
		for _, message := range []string{"checkpoint fetched", "checkpoint stored"} {
			if n := loggedBytes(t, message, i+1, c.Nodes...); id != parent && n > changes {
				t.Errorf("the fork's %s with %d bytes", message, n)
			}
		}
		awaitReplicas(t, c, id, 2)
	}
	mustRun(t, c.Server, "sandbox", "kill", parent)
	mustRun(t, c.Server, "node", "drain", c.Nodes[0].Name)
	if n := loggedBytes(t, `sandbox received","op":"receive","sandbox_id":"`+forks[1], 1, c.Nodes[1]); n > changes {
		t.Errorf("the move sent %d bytes", n)
	}
	mustRun(t, c.Server, "sandbox", "resume", forks[0])
	for _, id := range forks {
		mustRun(t, c.Server, "sandbox", "exec", id, "sha256sum -c sums")
	}
}

// transferMoves moves a running sandbox to the node with its last replica, and then between nodes that lack disk space.
func transferMoves(t *testing.T) {
	const files, changes = 256 << 20, 48 << 20
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Disk: "1500M", Programs: []string{workloadDir}, Flags: []string{
		"--reserved-disk", "64MiB", "--sandbox-disk", "512MiB",
	}})
	first, second := c.Nodes[0], c.Nodes[1]
	id := sandboxOn(t, c, first).ID
	work(t, c, c.Server, id)
	exec := func(script string) {
		t.Helper()
		mustRun(t, c.Server, "sandbox", "exec", "-u", "root", id, "cd /root; "+script)
	}
	exec(fmt.Sprintf("head -c 1000000 /dev/urandom >early; head -c %d /dev/urandom >large; sha256sum large >sums", files))
	mustRun(t, c.Server, "sandbox", "pause", id)
	awaitReplicas(t, c, id, 1)
	mustRun(t, c.Server, "sandbox", "resume", id)
	exec("rm early; head -c 300000 /dev/urandom >late; sha256sum late >>sums")
	mustRun(t, c.Server, "node", "drain", first.Name)
	if n := loggedBytes(t, "sandbox received", 1, second); n > changes {
		t.Fatalf("the move sent %d bytes", n)
	}

	awaitCleanup := func(m *harness.Machine) {
		c.Wait(m.Name+" to finish its cleanup", func(ctx context.Context) bool {
			before := freeIn(t, m.DataDir())
			pause(ctx, 2*time.Second)
			return freeIn(t, m.DataDir())>>20 == before>>20
		})
	}
	awaitCleanup(first)
	if err := first.FillExcept(files * 3 / 4); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c.Server, "node", "uncordon", first.Name)
	if _, err := c.Client().DrainNode(t.Context(), second.Name, client.DrainNodeRequest{}); err != nil {
		t.Fatal(err)
	}
	c.Wait("the target to reject the sandbox", func(context.Context) bool { return len(first.LogLines("must stay free", 1)) > 0 })
	mustRun(t, c.Server, "node", "uncordon", second.Name)

	mustRun(t, c.Server, "sandbox", "pause", id)
	awaitCleanup(second)
	if err := errors.Join(first.Free(), second.Fill()); err != nil {
		t.Fatal(err)
	}
	c.Wait("disk pressure", func(ctx context.Context) bool {
		n, err := c.Client().GetNode(ctx, second.Name)
		return err == nil && n.DiskPressure != ""
	})
	mustRun(t, c.Server, "sandbox", "resume", id)
	checkWork(t, c, c.Server, id)
	exec("sha256sum -c sums")
	if err := second.Free(); err != nil {
		t.Fatal(err)
	}
}

// transferPauses pauses a sandbox with 1 GiB of files twice, and then recovers it from each kind of copy.
func transferPauses(t *testing.T) {
	const at, files, changes = "10.99.0.14:9000", 1 << 30, 64 << 20 // the fifth host has the bucket
	c := harness.NewCluster(t, harness.Shape{Nodes: 3, Programs: []string{workloadDir}, Flags: []string{
		"--storage", "image", "--storage-size", "4GiB", "--reserved-disk", "64MiB", "--sandbox-disk", "2GiB",
		"--s3-endpoint", "http://" + at, "--s3-bucket", "kept", "--s3-access-key", "key", "--s3-secret-key", "secret",
	}})
	bucket, id := c.ServeBucket(at), sandboxOn(t, c, c.Nodes[0]).ID
	work(t, c, c.Server, id)
	exec := func(script string) {
		t.Helper()
		mustRun(t, c.Server, "sandbox", "exec", "-u", "root", id, "cd /root; "+script)
	}
	exec(fmt.Sprintf("head -c 1000000 /dev/urandom >early; head -c %d /dev/urandom >large; sha256sum large >sums", files))
	for pause := 1; pause <= 2; pause++ {
		mustRun(t, c.Server, "sandbox", "pause", id)
		for _, message := range []string{"checkpoint fetched", "checkpoint stored"} {
			if n := loggedBytes(t, message, pause, c.Nodes...); pause == 1 && n < files || pause == 2 && n > changes {
				t.Errorf("pause %d: %s with %d bytes", pause, message, n)
			}
		}
		awaitReplicas(t, c, id, 2*pause)
		if pause == 1 {
			mustRun(t, c.Server, "sandbox", "resume", id)
			exec("rm early; head -c 300000 /dev/urandom >late; sha256sum late >>sums")
		}
	}

	home, other := c.Nodes[1], c.Nodes[2]
	if len(home.LogLines("checkpoint fetched", 1)) == 0 {
		home, other = other, home
	}
	mustRun(t, c.Server, "node", "cordon", other.Name) // so that only the bucket has the next copy
	recoverOn := func(to *harness.Machine) {
		t.Helper()
		c.Wait("the sandbox on "+to.Name, func(ctx context.Context) bool {
			got, err := c.Client().GetSandbox(ctx, id)
			return err == nil && got.State == "paused" && c.Machine(got.NodeID) == to
		})
		mustRun(t, c.Server, "sandbox", "resume", id)
		checkWork(t, c, c.Server, id)
		exec("sha256sum -c sums")
	}
	c.Nodes[0].Kill()
	recoverOn(home)
	before := countReplicas(t, c, id)
	mustRun(t, c.Server, "sandbox", "pause", id)
	awaitReplicas(t, c, id, before+1)
	home.Kill()
	mustRun(t, c.Server, "node", "uncordon", other.Name)
	recoverOn(other)

	mustRun(t, c.Server, "sandbox", "kill", id)
	c.Wait("all copies to be deleted", func(context.Context) bool {
		local, _ := filepath.Glob(filepath.Join(other.DataDir(), "node", "*", "pause-*"))
		list, err := bucket.ListBucket("kept", nil, gofakes3.ListBucketPage{})
		return err == nil && len(list.Contents)+len(local) == 0
	})
}

func countReplicas(t *testing.T, c *harness.Cluster, id string) int {
	t.Helper()
	return len(persist(t, func(ctx context.Context) ([]client.Event, error) {
		return c.Client().ListEvents(ctx, client.ListEventsOptions{SandboxID: id, Type: "replicated"})
	}))
}

func awaitReplicas(t *testing.T, c *harness.Cluster, id string, n int) {
	t.Helper()
	c.Wait("the copies to be recorded", func(context.Context) bool { return countReplicas(t, c, id) >= n })
}
