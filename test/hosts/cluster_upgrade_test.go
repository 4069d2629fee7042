package hosts_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestClusterUpgradeHostByHost upgrades a cluster from the oldest release, whose hosts must reject the features that they lack.
func TestClusterUpgradeHostByHost(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Program: harness.Released(t)})
	createWithRules(t, c, "too old for outbound rules")
	upgradeHostByHost(t, c, func(id string) {
		createInCourse(t, c, "does not support projects; upgrade the node")
		logRejected(t, c, c.Nodes[0], "upgrade it")
		logRejected(t, c, c.Proxies[0], "upgrade it")
		createWithRules(t, c, "cannot enforce outbound rules")
		if _, err := c.Client().SetSandboxEgress(t.Context(), id, client.EgressRules{}); err == nil || !strings.Contains(err.Error(), "upgrade it") {
			t.Errorf("change the outbound rules on an old node: %v", err)
		}
	})
}

func TestClusterUpgradeFromLastRelease(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Program: harness.Release(t, harness.LastRelease())})
	upgradeHostByHost(t, c, func(string) {
		createWithRules(t, c, "")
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
			createWithRules(t, c, "")
			exchangeTemplates(t, c, one, two)
			exchangeTemplates(t, c, two, one)
		}
	}
	readsLogs(t, c, proxy, two)
	createInCourse(t, c, "")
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

// createInCourse creates a sandbox in the project "course" and checks that the default project does not list it. If refusal is set, the
// create must fail with that text.
func createInCourse(t *testing.T, c *harness.Cluster, refusal string) {
	t.Helper()
	before := listed(t, c.Client())
	course := c.Client().WithProject("course")
	s, err := course.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 900})
	if refusal == "" && err != nil || refusal != "" && (err == nil || !strings.Contains(err.Error(), refusal)) {
		t.Errorf("create a sandbox in a project: %+v, %v; want error %q", s, err, refusal)
	}
	if in := listed(t, course); err == nil && (len(in) != 1 || in[0] != s.ID) || err != nil && len(in) != 0 {
		t.Errorf("the project has %v", in)
	}
	if after := listed(t, c.Client()); !slices.Equal(before, after) {
		t.Errorf("the default project's sandboxes changed from %v to %v", before, after)
	}
}

// createWithRules creates and kills a sandbox with outbound rules. If refusal is set, the create must fail with that text and leave no
// sandbox.
func createWithRules(t *testing.T, c *harness.Cluster, refusal string) {
	t.Helper()
	before := listed(t, c.Client())
	s, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{Egress: client.EgressRules{Deny: []string{"192.0.2.7"}}})
	if err == nil {
		err = c.Client().KillSandbox(t.Context(), s.ID)
	}
	if refusal == "" && (err != nil || len(s.Egress.Deny) != 1) || refusal != "" && (err == nil || !strings.Contains(err.Error(), refusal)) {
		t.Errorf("create a sandbox with outbound rules: %+v, %v; want error %q", s, err, refusal)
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
	if !proxy.Uses(harness.Binary(t)) { // a known issue: a proxy from before 0.6 can reject the first request after a resume
		awaitWork(t, proxy, s.ID)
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

// joinCurrent adds a host with the binary under test.
func joinCurrent(t *testing.T, c *harness.Cluster, name, role string) *harness.Machine {
	t.Helper()
	m := c.Lab.Machine(name)
	m.Use(harness.Binary(t))
	return c.Join(m, role)
}

// upgradedCluster returns a server, two nodes and a proxy whose upgrade is not finished, so that older nodes can join.
func upgradedCluster(t *testing.T, s harness.Shape) *harness.Cluster {
	t.Helper()
	s.Nodes, s.Proxies, s.Program = 1, 0, harness.Release(t, harness.Release04)
	c := harness.NewCluster(t, s)
	upgradeHost(t, c, c.Server)
	c.Nodes, c.Proxies = append(c.Nodes, joinCurrent(t, c, "node2", "node")), append(c.Proxies, joinCurrent(t, c, "proxy1", "proxy"))
	upgradeHost(t, c, c.Nodes[0])
	return c
}
