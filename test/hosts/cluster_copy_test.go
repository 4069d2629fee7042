package hosts_test

import (
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestStolenNodeDisk simulates a stolen copy of a node's disk, including its certificate. The copy gives no access to sandboxes on other
// nodes, even those that once ran on that node, and no access at all after the node is removed. The sandboxes' clients are not affected.
func TestStolenNodeDisk(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Proxies: 1, Programs: []string{workloadDir}, Flags: fastFailureFlags("--snapshot-replicas", "1")})
	lost, other := c.Nodes[0], c.Nodes[1]
	moved := sandboxOn(t, c, lost)
	drain(t, c, lost)
	uncordon(t, c, lost)
	runs, paused, own := sandboxOn(t, c, other), sandboxOn(t, c, other), sandboxOn(t, c, lost)
	if _, err := c.Client().PauseSandbox(t.Context(), paused.ID, "memory"); err != nil {
		t.Fatal(err)
	}
	lost.Kill()
	k := newDiskCopyClient(t, c, lost)
	theirs := []client.Sandbox{moved, runs}

	t.Run("tokens", func(t *testing.T) {
		late := sandboxOn(t, c, other) // created after the copy registered as a version whose nodes know all tokens
		k.tryTokens(t, append(theirs, late))
		k.goesOn(t, append(theirs, late))
	})
	t.Run("as a node", func(t *testing.T) { k.tryNode(t, other, append(theirs, paused)) })
	t.Run("reports", func(t *testing.T) { k.tryReports(t, other, theirs) })
	t.Run("removed", func(t *testing.T) {
		if out, code := c.Server.CLI(t.Context(), "node", "rm", lost.Name, "--force"); code != 0 {
			t.Fatalf("rm: %s", out)
		}
		c.Wait("the copy's link to close", func(context.Context) bool { return !k.link.Connected() })
		if _, err := k.node.Register(t.Context(), k.registration()); err == nil {
			t.Error("the copy registered after the node was removed")
		}
		k.tryNode(t, other, append(theirs, paused))
		k.tryTokens(t, append(theirs, own))
		k.goesOn(t, theirs)
	})
}

// diskCopyClient is a client that has a copy of a node's disk.
type diskCopyClient struct {
	c    *harness.Cluster
	at   *harness.Machine
	id   *auth.Identity
	link *link.Link
	node nodev1connect.NodeServiceClient
	// epoch and secret are from the response to its registration.
	epoch  int64
	secret []byte
	// tokens are the agent tokens found on the disk.
	tokens []string
}

// newDiskCopyClient copies the disk of a stopped host, and registers with its identity from another address.
func newDiskCopyClient(t *testing.T, c *harness.Cluster, m *harness.Machine) *diskCopyClient {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "copy")
	if out, err := exec.CommandContext(t.Context(), "cp", "-a", m.DataDir(), dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	id, err := auth.OpenIdentity(filepath.Join(dir, "identity"))
	if err != nil {
		t.Fatal(err)
	}
	k := &diskCopyClient{c: c, at: c.Lab.Machine("copy"), id: id, tokens: tokensIn(t, dir)}
	server := k.forward(t, net.JoinHostPort(c.Server.Addr.String(), "3003"))
	k.link = link.New(link.Config{Self: id.Member(), Servers: func() []string { return []string{server} }, TLS: id.ClientTLS, Logger: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(context.Background()) // t.Context() is canceled before the cleanups run
	ended := make(chan error)
	go func() { ended <- k.link.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-ended })
	c.Wait("the copy's link", func(context.Context) bool { return k.link.Connected() })
	k.node = nodev1connect.NewNodeServiceClient(k.link.HTTPClient(), link.BaseURL)
	resp, err := k.node.Register(t.Context(), k.registration())
	if err != nil {
		t.Fatal(err)
	}
	k.epoch, k.secret = resp.GetEpoch(), resp.GetTokenSecret()
	return k
}

// registration claims an old version, whose nodes have broader permissions.
func (k *diskCopyClient) registration() *nodev1.RegisterRequest {
	return &nodev1.RegisterRequest{NodeId: k.id.Member().ID, Name: "copy", Version: "0.6.0", Level: 6}
}

// tokensIn returns the agent tokens in all files below a directory.
func tokensIn(t *testing.T, dir string) (found []string) {
	t.Helper()
	form := regexp.MustCompile(`agent_token":"([A-Z0-9]+)"`)
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range form.FindAllSubmatch(text, -1) {
			found = append(found, string(m[1]))
		}
		return err
	})
	slices.Sort(found)
	if found = slices.Compact(found); err != nil || len(found) < 2 {
		t.Errorf("%d tokens on the disk, %v; want those of the node's former sandboxes", len(found), err)
	}
	return found
}

// forward returns a local address that forwards to an address as seen from the keeper's host.
func (k *diskCopyClient) forward(t *testing.T, to string) string {
	t.Helper()
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := k.at.Dial(context.Background(), "tcp", to)
			if err != nil {
				_ = in.Close()
				continue
			}
			go link.Pipe(in, out)
		}
	}()
	return l.Addr().String()
}

// tryTokens sends each token from the disk, and each token derived from the secret, to the sandboxes' guest agents.
func (k *diskCopyClient) tryTokens(t *testing.T, boxes []client.Sandbox) {
	t.Helper()
	for _, s := range boxes {
		for _, token := range append(slices.Clone(k.tokens), types.AccessToken(k.secret, types.SandboxID(s.ID)), "") {
			if got := k.statusWith(t, s.ID, token); got == http.StatusOK {
				t.Errorf("sandbox %s accepts token %q from another node's disk", s.ID, token)
			}
		}
	}
}

// goesOn checks that the legitimate clients can still use their sandboxes.
func (k *diskCopyClient) goesOn(t *testing.T, boxes []client.Sandbox) {
	t.Helper()
	for _, s := range boxes {
		if got := k.statusWith(t, s.ID, s.AccessToken); got != http.StatusOK {
			t.Errorf("sandbox %s responds to its own client with status %d", s.ID, got)
		}
	}
}

// statusWith requests a sandbox's environment from its guest agent with a token, and returns the HTTP status.
func (k *diskCopyClient) statusWith(t *testing.T, id, token string) int {
	t.Helper()
	h := k.c.Proxies[0].HTTP()
	defer h.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:3002/envs", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("E2b-Sandbox-Id", id)
	req.Header.Set("E2b-Sandbox-Port", "49983")
	req.Header.Set("X-Access-Token", token)
	resp, err := h.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp.StatusCode
}

// tryNode uses the copied certificate to request another node's sandboxes and the server's route table.
func (k *diskCopyClient) tryNode(t *testing.T, other *harness.Machine, boxes []client.Sandbox) {
	t.Helper()
	n := mustNode(t, k.c, other)
	to := link.Endpoint{Node: types.NodeID(n.ID), Address: k.forward(t, n.Address)}
	reach := link.NewNodeDialer(link.NodeDialerConfig{TLS: k.id.ClientTLS, Via: k.link})
	artifacts := reach.ArtifactClient(to)
	defer artifacts.CloseIdleConnections()
	routes := proxyv1connect.NewRouteServiceClient(k.link.HTTPClient(), link.BaseURL)
	for _, s := range boxes {
		for _, head := range []link.Head{link.GuestHead(to.Node, types.SandboxID(s.ID), 49983), {Kind: link.RPC}} {
			if conn, err := reach.Dial(t.Context(), to, head); err == nil {
				_ = conn.Close()
				t.Errorf("node %s accepted a %s stream from the copy", n.Name, head.Kind)
			}
		}
		for generation := range 5 { // the generation is easy to guess
			for _, path := range []string{"/guests/%s?generation=%d", "/checkpoints/pause-%s-%d?from=0"} {
				path = fmt.Sprintf(path, s.ID, generation)
				if got, err := statusAt(t.Context(), artifacts, link.BaseURL+path); err == nil && got < 400 {
					t.Errorf("node %s responds to %s with status %d", n.Name, path, got)
				}
			}
		}
		if resp, err := routes.Lookup(t.Context(), &proxyv1.LookupRequest{Id: s.ID}); err == nil {
			t.Errorf("the server returned the route of %s to the copy: %v", s.ID, resp)
		}
	}
}

func statusAt(ctx context.Context, h *http.Client, url string) (int, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return 0, err
	}
	resp, err := h.Do(req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}

// tryReports falsely reports another node's sandboxes as running on this node, and then as ended.
func (k *diskCopyClient) tryReports(t *testing.T, other *harness.Machine, boxes []client.Sandbox) {
	t.Helper()
	node, now := k.id.Member().ID, timestamppb.Now()
	for i, state := range []agentv1.State{agentv1.State_STATE_RUNNING, agentv1.State_STATE_STOPPED} {
		req := &nodev1.ReportRequest{NodeId: node, Epoch: k.epoch, Time: now}
		for j, s := range boxes {
			req.Changes = append(req.Changes, &nodev1.Change{
				Sequence: int64(i*len(boxes) + j + 1), Time: now, Type: []string{"adopted", "killed"}[i],
				Sandbox: &agentv1.Sandbox{Id: s.ID, NodeId: node, State: state, Generation: 1_000_000, StartedAt: now},
			})
		}
		if _, err := k.node.Report(t.Context(), req); err != nil {
			t.Logf("report: %v", err)
		}
	}
	for _, s := range boxes {
		got, err := k.c.Client().GetSandbox(t.Context(), s.ID)
		if err != nil || got.State != "running" || got.NodeID != mustNode(t, k.c, other).ID {
			t.Errorf("after false reports from another node, sandbox %s is %s on %s, %v", s.ID, got.State, got.NodeID, err)
		}
	}
	k.goesOn(t, boxes)
}
