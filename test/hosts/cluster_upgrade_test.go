package hosts_test

import (
	"context"
	"os"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestOlderClustersOpen upgrades the stopped clusters of releases that allow no rolling upgrade. The server first refuses the old hosts.
func TestOlderClustersOpen(t *testing.T) {
	for _, release := range []string{harness.Release01, harness.Release05} {
		t.Run(release, func(t *testing.T) {
			c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Program: harness.Release(t, release)})
			proxy, running, paused := c.Proxies[0], sandboxOn(t, c, c.Nodes[0]).ID, sandboxOn(t, c, c.Nodes[1]).ID
			work(t, c, proxy, running)
			work(t, c, proxy, paused)
			mustRun(t, c.Server, "sandbox", "pause", paused)

			c.Server.Signal(os.Interrupt)
			c.Server.Use(harness.Binary(t))
			c.Server.Again()
			for _, m := range []*harness.Machine{c.Nodes[0], proxy} {
				c.Wait("the refusal of "+m.Name, func(context.Context) bool { return len(m.LogLines("stop every daemon", 1)) > 0 })
			}

			upgradeStopped(t, c)
			mustRun(t, c.Server, "sandbox", "resume", paused)
			for _, id := range []string{running, paused} {
				awaitWork(t, proxy, id)
				checkWork(t, c, proxy, id)
			}
			drain(t, c, c.Nodes[0])
			checkWork(t, c, proxy, running)
			checkBasicLifecycle(t, c, proxy, c.Nodes[1])
			createWithRules(t, c)
		})
	}
}

func TestClusterUpgradeFromLastRelease(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Program: harness.Release(t, harness.LastRelease())})
	upgradeHostByHost(t, c, func(string) {
		createWithRules(t, c)
		readsLogs(t, c, c.Proxies[0], c.Nodes[0])
	})
}

// upgradeHostByHost upgrades one host at a time, starting with the server. A sandbox keeps running throughout, and the mixed versions must
// work together at each step. withOldMembers receives that sandbox while only the server is upgraded.
func upgradeHostByHost(t *testing.T, c *harness.Cluster, withOldMembers func(id string)) {
	t.Helper()
	one, two, proxy := c.Nodes[0], c.Nodes[1], c.Proxies[0]
	s := sandboxOn(t, c, one)
	work(t, c, proxy, s.ID)
	for _, m := range []*harness.Machine{c.Server, two, proxy, one} {
		if m == one { // its sandboxes move to a host that is already upgraded
			drain(t, c, one)
			checkWork(t, c, proxy, s.ID)
		}
		m.Signal(os.Interrupt)
		m.Use(harness.Binary(t))
		m.Again()
		c.Wait(m.Name+" to be back", func(ctx context.Context) bool {
			all, err := c.Client().ListNodes(ctx)
			for _, n := range all {
				if n.State != "ready" && n.State != "drained" {
					return false
				}
			}
			return err == nil && len(all) == 2
		})
		if m == one {
			uncordon(t, c, one)
		}
		checkWork(t, c, proxy, s.ID)
		for _, node := range c.Nodes {
			checkBasicLifecycle(t, c, proxy, node)
		}
		if m == c.Server {
			if _, err := c.Client().CreateProject(t.Context(), client.CreateProjectRequest{Name: "course"}); err != nil {
				t.Fatal(err)
			}
			withOldMembers(s.ID)
		}
		if m == two {
			createWithRules(t, c)
			exchangeTemplates(t, c, one, two)
			exchangeTemplates(t, c, two, one)
		}
	}
	readsLogs(t, c, proxy, two)
	createInCourse(t, c)
}

// exchangeTemplates builds a template on one of two nodes, and waits until the other has fetched it.
func exchangeTemplates(t *testing.T, c *harness.Cluster, from, to *harness.Machine) {
	t.Helper()
	name, before := "from-"+from.Name, fetchedBy(to)
	mustRun(t, c.Server, "node", "cordon", to.Name)
	buildOnBase(t, c, name)
	uncordon(t, c, to)
	mustRun(t, c.Server, "template", "placement", name, "all")
	c.Wait(to.Name+" to fetch "+name, func(context.Context) bool { return fetchedBy(to) > before })
}

// createInCourse creates a sandbox in the project "course" and checks that the default project does not list it.
func createInCourse(t *testing.T, c *harness.Cluster) {
	t.Helper()
	before := listed(t, c.Client())
	course := c.Client().WithProject("course")
	s, err := course.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 900})
	if in := listed(t, course); err != nil || len(in) != 1 || in[0] != s.ID {
		t.Errorf("the project has %v after a create: %v", in, err)
	}
	if after := listed(t, c.Client()); !slices.Equal(before, after) {
		t.Errorf("the default project's sandboxes changed from %v to %v", before, after)
	}
}

// createWithRules creates and kills a sandbox with outbound rules.
func createWithRules(t *testing.T, c *harness.Cluster) {
	t.Helper()
	before := listed(t, c.Client())
	s, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{Egress: client.EgressRules{Deny: []string{"192.0.2.7"}}})
	if err == nil {
		err = c.Client().KillSandbox(t.Context(), s.ID)
	}
	if err != nil || len(s.Egress.Deny) != 1 {
		t.Errorf("create a sandbox with outbound rules: %+v, %v", s, err)
	}
	c.Wait("only the earlier sandboxes", func(context.Context) bool { return slices.Equal(before, listed(t, c.Client())) })
}

// listed returns the IDs of the sandboxes that a client can list.
func listed(t *testing.T, c *client.Client) []string {
	t.Helper()
	var out []string
	for s, err := range c.AllSandboxes(t.Context(), client.ListSandboxesOptions{States: []string{"running", "paused"}}) {
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, s.ID)
	}
	return out
}

// checkBasicLifecycle creates a sandbox on a node, and then uses, pauses, resumes and kills it.
func checkBasicLifecycle(t *testing.T, c *harness.Cluster, proxy, node *harness.Machine) {
	t.Helper()
	s := sandboxOn(t, c, node)
	work(t, c, proxy, s.ID)
	if _, err := c.Client().PauseSandbox(t.Context(), s.ID, "memory"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Client().ResumeSandbox(t.Context(), s.ID, client.ResumeSandboxRequest{TimeoutSeconds: 900}); err != nil {
		t.Fatal(err)
	}
	checkWork(t, c, proxy, s.ID)
	if err := c.Client().KillSandbox(t.Context(), s.ID); err != nil {
		t.Error(err)
	}
}

// upgradeHost restarts a host with the binary under test, and waits for all nodes.
func upgradeHost(t *testing.T, c *harness.Cluster, m *harness.Machine) {
	t.Helper()
	m.Signal(os.Interrupt)
	m.Use(harness.Binary(t))
	m.Again()
	c.Wait(m.Name+" to be back", func(ctx context.Context) bool {
		all, err := c.Client().ListNodes(ctx)
		return err == nil && !slices.ContainsFunc(all, func(n client.Node) bool { return n.State != "ready" })
	})
}

// upgradeStopped stops every daemon, replaces every binary, and starts the server first.
func upgradeStopped(t *testing.T, c *harness.Cluster) {
	t.Helper()
	others := slices.DeleteFunc(slices.Concat(c.Nodes, c.Proxies), func(m *harness.Machine) bool { return m == c.Server })
	for _, m := range append(others, c.Server) {
		m.Signal(os.Interrupt)
		m.Use(harness.Binary(t))
	}
	c.Server.Again()
	for _, m := range others {
		m.Again()
	}
	c.Wait("all nodes", func(ctx context.Context) bool {
		all, err := c.Client().ListNodes(ctx)
		return err == nil && !slices.ContainsFunc(all, func(n client.Node) bool { return n.State != "ready" })
	})
}

// joinCurrent adds a host with the binary under test.
func joinCurrent(t *testing.T, c *harness.Cluster, name, role string) *harness.Machine {
	t.Helper()
	m := c.Lab.Machine(name)
	m.Use(harness.Binary(t))
	return c.Join(m, role)
}
