package cluster

import (
	"context"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	phrase  = "the phrase of measured machines"
	meet    = "testdata/meet"
	network = "measured"
)

// BenchmarkNetwork measures the private network of five launched hosts. Four stay up, and the fifth repeatedly joins and dies.
func BenchmarkNetwork(b *testing.B) {
	lab := harness.NewLab(b)
	tree := harness.Tree(b, workload, meet)
	var all []*harness.Machine
	for i := range 4 {
		all = append(all, lab.Machine("machine"+strconv.Itoa(i+1)))
	}
	n := launched{suite: suite{harness.Gather(b, lab, all...)}, flags: []string{"--log-level", "info", "--base-sources", "dir:" + tree, "--token", phrase}}
	for i, m := range all {
		n.launch(b, m, i+1)
	}
	if out, code := n.Server.CLI(b.Context(), "network", "create", network); code != 0 {
		b.Fatalf("network create: exit code %d, %s", code, out)
	}
	for _, m := range all {
		var box client.Sandbox
		n.Wait("a sandbox on "+m.Name, func(ctx context.Context) (ok bool) { box, ok = n.member(ctx, m.Name); return ok })
		if out, code := n.Server.CLI(b.Context(), "sandbox", "exec", "-u", "root", box.ID, "/bin/workload 0 >/dev/null 2>&1 &"); code != 0 {
			b.Fatalf("start the workload: exit code %d, %s", code, out)
		}
		n.answers = append(n.answers, net.JoinHostPort(box.NetworkAddress, workPort))
	}
	b.Run("create", n.create)
	b.Run("join", n.join)
}

// launched is a cluster of launched hosts. Each runs a sandbox with a server, and all sandboxes are in one network.
type launched struct {
	suite
	flags, answers []string
}

func (n *launched) launch(b *testing.B, m *harness.Machine, id int) {
	b.Helper()
	args := append([]string{"--servers", "1", "--id", strconv.Itoa(id)}, n.flags...)
	if out, code := m.Launch(b.Context(), append(args, n.Server.Addr.String())...); code != 0 {
		b.Fatalf("launch %s: exit code %d, %s", m.Name, code, out)
	}
}

// member creates a sandbox in the network on a node. It returns false if the node is not ready for that yet.
func (n *launched) member(ctx context.Context, node string) (client.Sandbox, bool) {
	in := client.CreateSandboxRequest{TimeoutSeconds: 3600, Metadata: on(node)}
	in.Metadata["cloister.dev/network"] = network
	box, err := n.Client().CreateSandbox(ctx, in)
	return box, err == nil
}

// create compares creates with and without a network. They alternate on the server's own node.
func (n *launched) create(b *testing.B) {
	const count = 40
	var alone, within samples
	for round := range count + 2 {
		for i := range 2 {
			metadata, took := on(n.Server.Name), &alone
			if (round+i)%2 == 1 { // alternate which goes first
				metadata["cloister.dev/network"], took = network, &within
			}
			n.still(b)
			box, d := n.make(b, client.CreateSandboxRequest{Metadata: metadata}, "")
			if round > 1 { // the first rounds fetch the template and fill the pool
				*took = append(*took, d)
			}
			n.end(b, box.ID)
		}
	}
	alone.report(b, "alone")
	within.report(b, "network")
	b.ReportMetric(float64(within.percentile(50)-alone.percentile(50))/float64(time.Millisecond), "added-p50-ms")
}

// join measures the time from `cloister launch` on a fifth host until a new sandbox there has reached the sandboxes on all other hosts. It
// also measures the time from that host's death until all others have noticed.
func (n *launched) join(b *testing.B) {
	const count = 5
	var ready, created, met, joined, noticed samples
	for i := range count {
		n.still(b)
		id := len(n.Nodes) + 1 + i
		m := n.Lab.Machine("machine" + strconv.Itoa(id))
		began := time.Now()
		n.launch(b, m, id)
		ready = append(ready, time.Since(began))
		var box client.Sandbox
		n.Wait("a first sandbox", func(ctx context.Context) (ok bool) { box, ok = n.member(ctx, m.Name); return ok })
		created = append(created, time.Since(began))
		if out, code := n.Server.CLI(b.Context(), append([]string{"sandbox", "exec", box.ID, "--", "/bin/meet"}, n.answers...)...); code != 0 {
			b.Fatalf("reach the other sandboxes: exit code %d, %s", code, out)
		}
		met = append(met, time.Since(began))
		joined = append(joined, met[i]-ready[i])
		n.end(b, box.ID)
		n.Wait("all members to discover the host", func(ctx context.Context) bool { return n.knownTo(ctx, m.Name) == len(n.Nodes) })
		n.still(b)
		n.Lab.Isolate(m) // so that peers get no connection resets
		began = time.Now()
		n.Wait("all members to detect that the host is down", func(ctx context.Context) bool { return n.knownTo(ctx, m.Name) == 0 })
		noticed = append(noticed, time.Since(began))
		m.Kill() // its pool would take CPU time from the next round
		if err := n.Client().RemoveNode(b.Context(), m.Name, true); err != nil {
			b.Fatal(err)
		}
	}
	ready.report(b, "ready")
	created.report(b, "sandbox")
	joined.report(b, "ready-to-packet")
	met.report(b, "packet")
	noticed.report(b, "noticed")
}

// knownTo counts the hosts that see the named host as a member.
func (n *launched) knownTo(ctx context.Context, name string) int {
	count := 0
	for _, m := range n.Nodes {
		local := m.Client()
		knows, err := local.GetLocalHost(ctx)
		local.Close()
		if err != nil {
			return -1
		}
		for _, p := range knows.Peers {
			if p.Name == name && p.State == "member" {
				count++
			}
		}
	}
	return count
}
