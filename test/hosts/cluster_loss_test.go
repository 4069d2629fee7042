package hosts_test

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// fastFailureFlags returns flags that make the server detect a lost node quickly.
func fastFailureFlags(more ...string) []string {
	return append([]string{"--node-heartbeat", "300ms", "--node-down-after", "2s"}, more...)
}

// TestClusterLoss covers the loss of hosts, of their network connections and of the server.
func TestClusterLoss(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 3, Proxies: 1, Programs: []string{workloadDir}, Flags: fastFailureFlags()})
	proxy, victim := c.Proxies[0], c.Nodes[0]
	runs, paused, stays := sandboxOn(t, c, victim), sandboxOn(t, c, victim), sandboxOn(t, c, c.Nodes[1])
	for _, s := range []client.Sandbox{runs, paused, stays} {
		work(t, c, proxy, s.ID)
	}
	if _, err := c.Client().PauseSandbox(t.Context(), paused.ID, ""); err != nil {
		t.Fatal(err)
	}
	c.Wait("copies of the paused sandbox", func(context.Context) bool { return hasReplica(t, c, paused.ID) })

	t.Run("killed", func(t *testing.T) {
		open := openRequest(t, proxy, runs.ID)
		victim.Kill()
		c.Wait("the node to be down", func(ctx context.Context) bool { return nodeState(ctx, c, victim) == "down" })
		c.Wait("the loss", func(ctx context.Context) bool { return state(ctx, c.Server, runs.ID) == "lost" })
		got, err := c.Client().GetSandbox(t.Context(), runs.ID)
		if err != nil || !strings.Contains(got.Reason, victim.Name) || got.EndedAt.IsZero() {
			t.Errorf("lost sandbox: %+v, %v; want an end time and a reason that names the node", got, err)
		}
		if err := <-open; err == nil {
			t.Error("the truncated response ended without an error")
		}
		c.Wait("the proxy to report the sandbox as lost", func(ctx context.Context) bool {
			began := time.Now()
			_, err := ask(ctx, proxy, runs.ID, "/ok")
			t.Logf("response after %s: status %d", time.Since(began), statusOf(err))
			return statusOf(err) == http.StatusServiceUnavailable && strings.Contains(err.Error(), "node_down")
		})
	})
	t.Run("recovered", func(t *testing.T) {
		c.Wait("the paused sandbox on another node", func(ctx context.Context) bool {
			s, err := c.Client().GetSandbox(ctx, paused.ID)
			return err == nil && s.State == "paused" && s.NodeID != paused.NodeID
		})
		if _, err := c.Client().ResumeSandbox(t.Context(), paused.ID, client.ResumeSandboxRequest{}); err != nil {
			t.Fatal(err)
		}
		checkWork(t, c, proxy, paused.ID)
	})
	t.Run("returned", func(t *testing.T) {
		victim.Again()
		c.Wait("the node to be back", func(ctx context.Context) bool { return nodeState(ctx, c, victim) == "ready" })
		dropped(t, c, victim, paused.ID)
		if got := slices.Compact(sentriesIn(t, c, paused.ID)); len(got) != 1 || got[0] == victim.Name {
			t.Errorf("the recovered sandbox runs on %v; want one node other than the old one", got)
		}
		checkWork(t, c, proxy, paused.ID)
		if got := state(t.Context(), c.Server, runs.ID); got != "lost" {
			t.Errorf("the sandbox on the host that lost power is %q; want lost", got)
		}
	})
	t.Run("cut off", func(t *testing.T) { isolatedNode(t, c, c.Nodes[1], stays.ID) })
	t.Run("server killed", func(t *testing.T) {
		f := trafficTo(t, proxy, stays.ID, false, false)
		short, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 2})
		if err != nil {
			t.Fatal(err)
		}
		home := c.Machine(short.NodeID)
		c.Server.Kill()
		c.Wait("a sandbox to expire without a server", func(context.Context) bool { return state(t.Context(), home, short.ID) == "" })
		checkAlone(t, proxy, stays.ID)
		c.Server.Again()
		for _, id := range []string{stays.ID, paused.ID} {
			c.Wait("the server to list its sandboxes", func(ctx context.Context) bool { return state(ctx, c.Server, id) == "running" })
		}
		f.check(t)
	})
}

// isolatedNode isolates a node. The node must keep working on its own, and none of its sandboxes may run twice.
func isolatedNode(t *testing.T, c *harness.Cluster, m *harness.Machine, runs string) {
	t.Helper()
	proxy := c.Proxies[0]
	paused, killed := sandboxOn(t, c, m), sandboxOn(t, c, m)
	for _, s := range []client.Sandbox{paused, killed} {
		work(t, c, proxy, s.ID)
		if _, err := c.Client().PauseSandbox(t.Context(), s.ID, ""); err != nil {
			t.Fatal(err)
		}
		c.Wait("copies of the paused sandbox", func(context.Context) bool { return hasReplica(t, c, s.ID) })
	}
	c.Lab.Isolate(m)
	c.Wait("the node to be marked unreachable", func(ctx context.Context) bool { return nodeState(ctx, c, m) != "ready" })
	if _, err := m.Client().ResumeSandbox(t.Context(), paused.ID, client.ResumeSandboxRequest{}); err == nil || !strings.Contains(err.Error(), "server") {
		t.Errorf("resume on the isolated node: %v; want an error that mentions the server", err)
	}
	if out, code := m.CLI(t.Context(), "sandbox", "exec", runs, "echo here"); code != 0 || out != "here\n" {
		t.Errorf("exec on the isolated node: exit code %d, %q", code, out)
	}
	c.Wait("the sandbox to be lost", func(ctx context.Context) bool { return state(ctx, c.Server, runs) == "lost" })
	var home *harness.Machine
	for _, id := range []string{paused.ID, killed.ID} {
		c.Wait("the paused sandbox to move off the partitioned node", func(ctx context.Context) bool {
			s, err := c.Client().GetSandbox(ctx, id)
			if err != nil || s.State != "paused" || s.NodeID == paused.NodeID {
				return false
			}
			home = c.Machine(s.NodeID)
			return true
		})
	}
	if err := m.Client().KillSandbox(t.Context(), killed.ID); err != nil {
		t.Errorf("kill on the isolated node: %v", err)
	}
	if _, err := c.Client().ResumeSandbox(t.Context(), paused.ID, client.ResumeSandboxRequest{}); err != nil {
		t.Fatal(err)
	}
	c.Lab.Heal()
	c.Wait("the sandbox to be found", func(ctx context.Context) bool { return state(ctx, c.Server, runs) == "running" })
	dropped(t, c, m, paused.ID)
	c.Wait("the sandbox killed on the partitioned node to stop where it was recovered", func(ctx context.Context) bool {
		return state(ctx, c.Server, killed.ID) == "" && state(ctx, home, killed.ID) == ""
	})
	told := awaitEvents(c, client.ListEventsOptions{SandboxID: killed.ID, Type: "kill_wanted", Limit: 1})
	if !strings.Contains(told[0].Message, m.Name) {
		t.Errorf("events for the kill: %+v; want one that names %s", told, m.Name)
	}
	for _, id := range []string{runs, paused.ID} {
		c.Wait("traffic after the partition", func(ctx context.Context) bool { _, err := ask(ctx, proxy, id, "/ok"); return err == nil })
		checkWork(t, c, proxy, id)
		if got := slices.Compact(sentriesIn(t, c, id)); len(got) != 1 {
			t.Errorf("sandbox %s runs on %v", id, got)
		}
	}
}

// dropped waits until a node has deleted its copy of a sandbox that was recovered on another node.
func dropped(t *testing.T, c *harness.Cluster, m *harness.Machine, id string) {
	t.Helper()
	var last string
	defer func() { t.Logf("on %s the stale copy is %q", m.Name, last) }()
	c.Wait("the stale copy to be gone", func(context.Context) bool {
		last = state(t.Context(), m, id)
		return last == "" || last == "deleted"
	})
}

// checkAlone checks that a proxy serves requests without a server.
func checkAlone(t *testing.T, proxy *harness.Machine, id string) {
	t.Helper()
	if _, err := ask(t.Context(), proxy, id, "/ok"); err != nil {
		t.Errorf("without a server: %v", err)
	}
}

// awaitEvents waits until there are matching events, and returns them. The server stores an event after the change is visible.
func awaitEvents(c *harness.Cluster, filter client.ListEventsOptions) (events []client.Event) {
	c.Wait("the event "+filter.Type, func(ctx context.Context) bool {
		events, _ = c.Client().ListEvents(ctx, filter)
		return len(events) > 0
	})
	return events
}

// hasReplica reports whether the server has recorded a replica of a sandbox's checkpoint.
func hasReplica(t *testing.T, c *harness.Cluster, id string) bool {
	t.Helper()
	all, err := c.Client().ListEvents(t.Context(), client.ListEventsOptions{SandboxID: id, Type: "replicated", Limit: 1})
	return err == nil && len(all) > 0
}

// openRequest starts a request whose response never finishes. The channel receives the error that ends it.
func openRequest(t *testing.T, proxy *harness.Machine, id string) <-chan error {
	t.Helper()
	h := proxy.HTTP()
	t.Cleanup(h.CloseIdleConnections)
	ended, begun := make(chan error, 1), make(chan struct{})
	go func() {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:3002/sandbox/"+id+"/"+workloadPort+"/open", nil)
		var resp *http.Response
		if err == nil {
			resp, err = h.Do(req)
		}
		close(begun)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
		}
		ended <- err
	}()
	<-begun
	return ended
}
