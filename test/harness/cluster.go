package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// clusterTimeout limits each wait for a condition in a cluster.
const clusterTimeout = time.Minute

// Shape describes the cluster that NewCluster starts.
type Shape struct {
	Nodes, Proxies int
	// Hidden is the number of additional nodes behind NAT. They come last in Cluster.Nodes.
	Hidden int
	// AllInOne also runs a node and a proxy on the server's host, as `cloister up` does.
	AllInOne bool
	// Flags are passed to every daemon.
	Flags []string
	// Programs are added to /bin of the default template. See Tree.
	Programs []string
	// Tree, if set, is the root file system of the default template instead.
	Tree string
	// Disk is the size of each host's data disk, such as 2G. If it is empty, hosts use the test host's disk.
	Disk string
	// XFS formats those disks as XFS instead of ext4.
	XFS bool
	// ServersInMemory puts the servers' data directories on a tmpfs, so that the load of the nodes cannot delay their writes.
	ServersInMemory bool
	// Program is the binary that the hosts run. Empty means the binary under test.
	Program string
}

// Cluster is a server, nodes and proxies, each on its own host in one lab.
type Cluster struct {
	Lab *Lab
	// Server is the server that Client, Token and Join use. Servers are all of them.
	Server         *Machine
	Servers        []*Machine
	Nodes, Proxies []*Machine

	tb    testing.TB
	flags []string
	// serversInMemory is that of the Shape.
	serversInMemory bool
}

// NewCluster starts a cluster whose default template is a TinyTree. It returns when all nodes are ready and a sandbox has started.
func NewCluster(tb testing.TB, s Shape) *Cluster {
	tb.Helper()
	tree := s.Tree
	if tree == "" {
		tree = Tree(tb, s.Programs...)
	}
	c := &Cluster{Lab: NewLab(tb), tb: tb, flags: append([]string{"--base-sources", "dir:" + tree}, s.Flags...)}
	c.Lab.disk, c.Lab.xfs, c.Lab.program = s.Disk, s.XFS, s.Program
	c.serversInMemory = s.ServersInMemory
	c.Server = c.serverHost("server")
	c.Servers = []*Machine{c.Server}
	role := "server"
	if s.AllInOne {
		role = "up"
	}
	at := net.JoinHostPort(c.Server.Addr.String(), "3003")
	c.Server.Start(append([]string{role, "--cluster-advertise", at}, c.flags...)...)
	for i := range s.Nodes + s.Hidden {
		add := c.Lab.Machine
		if i >= s.Nodes {
			add = c.Lab.NAT
		}
		c.Nodes = append(c.Nodes, c.Join(add(fmt.Sprintf("node%d", i+1)), "node"))
	}
	for i := range s.Proxies {
		c.Proxies = append(c.Proxies, c.Join(c.Lab.Machine(fmt.Sprintf("proxy%d", i+1)), "proxy"))
	}
	c.Wait("every node ready", func(ctx context.Context) bool {
		nodes, err := c.Client().ListNodes(ctx)
		ready := 0
		for _, n := range nodes {
			if n.State == "ready" {
				ready++
			}
		}
		return err == nil && ready == len(nodes) && slices.Contains([]int{len(c.Nodes), len(c.Nodes) + 1}, ready)
	})
	if len(c.Nodes) > 0 || s.AllInOne {
		c.Wait("a first sandbox", func(ctx context.Context) bool {
			sb, err := c.Client().CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: 60})
			return err == nil && c.Client().KillSandbox(ctx, sb.ID) == nil
		})
	}
	return c
}

// Client returns a client for the server.
func (c *Cluster) Client() *client.Client { return c.Server.Client() }

// Token creates a join token for one host. The flags are passed to `cloister token create`.
func (c *Cluster) Token(role string, flags ...string) client.CreatedJoinToken {
	c.tb.Helper()
	out, code := c.Server.CLI(c.tb.Context(), append([]string{"token", "create", "--role", role, "-o", "json"}, flags...)...)
	var token client.CreatedJoinToken
	if err := json.Unmarshal([]byte(out), &token); code != 0 || err != nil {
		c.tb.Fatalf("token create: exit code %d, %v: %s", code, err, out)
	}
	return token
}

// Join joins a host to the cluster and starts its role. The flags are passed to `cloister join`. A later Again starts the role without
// joining.
func (c *Cluster) Join(m *Machine, role string, flags ...string) *Machine {
	c.tb.Helper()
	token := c.Token(role)
	args := append([]string{"join", net.JoinHostPort(c.Server.Addr.String(), "3003"), "--token", token.Text, "--role", role}, c.flags...)
	m.Start(append(args, flags...)...)
	if role == "server" {
		role = "run" // `cloister server` would start no node
	}
	m.starts = append(m.starts, append([]string{role}, c.flags...))
	return m
}

// Node returns the server's record of a host's node.
func (c *Cluster) Node(ctx context.Context, m *Machine) (client.Node, error) {
	api := c.Client()
	defer api.Close() // a poll would otherwise leave the daemon one connection per call, for a minute
	return api.GetNode(ctx, m.Name)
}

// Machine returns the host of the node with the given ID.
func (c *Cluster) Machine(nodeID string) *Machine {
	c.tb.Helper()
	n, err := c.Client().GetNode(c.tb.Context(), nodeID)
	if err != nil {
		c.tb.Fatal(err)
	}
	m := c.Lab.machines[n.Name]
	if m == nil {
		c.tb.Fatalf("the lab has no host %s for node %s", n.Name, nodeID)
	}
	return m
}

// Wait blocks until ok returns true. After a timeout, it fails the test with the description what.
func (c *Cluster) Wait(what string, ok func(ctx context.Context) bool) {
	c.tb.Helper()
	Eventually(c.tb, func(ctx context.Context) error {
		if !ok(ctx) {
			return errors.New(what)
		}
		return nil
	})
}

// Eventually blocks until check succeeds. After a timeout, it fails the test with the last error.
func Eventually(tb testing.TB, check func(ctx context.Context) error) {
	tb.Helper()
	polltest.Eventually(tb, clusterTimeout, check)
}
