package hosts_test

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestCARotation rotates a cluster's CA while a sandbox serves continuous requests. One host runs the last release, one is offline
// from before the rotation starts, and the server is killed halfway through.
func TestCARotation(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	program := harness.Release(t, harness.LastRelease()) // a build would starve the cluster, whose certificates last for seconds
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Flags: []string{"--certificate-life", "30s"}})
	one, away, proxy, old := c.Nodes[0], c.Nodes[1], c.Proxies[0], c.Lab.Machine("old")
	old.Use(program)
	c.Join(old, "node")
	c.Wait("the released node", func(ctx context.Context) bool { return nodeState(ctx, c, old) == "ready" })
	s := sandboxOn(t, c, one)
	work(t, c, proxy, s.ID)
	ended := startRequestLoop(t, proxy, s.ID)
	away.Kill()
	if out, code := c.Server.CLI(t.Context(), "cert", "rotate", "--yes"); code != 0 || !strings.Contains(out, "hosts are adding the new CA") {
		t.Fatalf("rotate: exit code %d, %s", code, out)
	}
	c.Server.Kill()
	c.Server.Again()
	awaitStage(t, c, "renewing")
	c.Wait("all nodes except the offline one", func(ctx context.Context) bool {
		all, err := c.Client().ListCertificates(ctx)
		return err == nil && all.Stage == "renewing" && slices.Equal(all.Waiting, []string{away.Name})
	})
	away.Again()
	c.Wait("the node that was offline", func(ctx context.Context) bool { return nodeState(ctx, c, away) == "ready" })
	awaitStage(t, c, "")
	if failed := ended(); failed > 0 {
		t.Errorf("%d requests to a sandbox failed during the rotation", failed)
	}
	checkWork(t, c, proxy, s.ID)
	for _, m := range []*harness.Machine{one, away, old} {
		checkBasicLifecycle(t, c, proxy, m)
	}
	c.Wait("a node to drop the old CA", func(context.Context) bool {
		id, err := auth.OpenIdentity(filepath.Join(one.DataDir(), "identity"))
		return err == nil && bytes.Count(id.AuthorityPEM(), []byte("BEGIN")) == 1
	})
	joinCurrent(t, c, "late", "node")
	if out, code := c.Server.CLI(t.Context(), "cert", "renew", one.Name); code != 0 || !strings.Contains(out, "authority") {
		t.Errorf("renew: exit code %d, %s", code, out)
	}
}

// awaitStage waits until the CA rotation reaches a stage.
func awaitStage(t *testing.T, c *harness.Cluster, stage string) {
	t.Helper()
	var last client.Certificates
	c.Wait("the stage "+stage, func(ctx context.Context) bool {
		all, err := c.Client().ListCertificates(ctx)
		if err == nil && (all.Stage != last.Stage || !slices.Equal(all.Waiting, last.Waiting)) {
			t.Logf("stage %q, waiting for %v", all.Stage, all.Waiting)
			last = all
		}
		return err == nil && all.Stage == stage
	})
}

// startRequestLoop sends requests to a sandbox in a loop. The returned function stops the loop and returns the number of failures.
func startRequestLoop(t *testing.T, proxy *harness.Machine, id string) func() int {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var asking sync.WaitGroup
	failed := 0
	asking.Go(func() {
		for ; ctx.Err() == nil; pause(ctx, 10*requestGap) { // each request hashes the workload's memory
			if got, err := ask(ctx, proxy, id, "/held"); ctx.Err() == nil && (err != nil || !strings.HasPrefix(got, held())) {
				t.Logf("the sandbox responded with %.100q, %v", got, err)
				failed++
			}
		}
	})
	return func() int { cancel(); asking.Wait(); return failed }
}
