package hosts_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/test/harness"
)

// openToNodes has the rule of each call that a node's certificate can make. Every other call must be rejected before it reads its
// arguments. That includes all transfers, which need a grant.
var openToNodes = map[string]string{
	"server: rpc stream":                                      "each call has its own rule",
	"server: POST /node.v1.NodeService/Register":              "only as itself, and within its stored dedication",
	"server: POST /node.v1.NodeService/Report":                "only as itself, and about its own sandboxes and projects",
	"server: POST /cluster.v1.MemberService/Renew":            "only for itself",
	"server: POST /cluster.v1.MemberService/CheckCertificate": "only for itself",
	"server: POST /cluster.v1.MemberService/Leave":            "only for itself",
	"server: POST /cluster.v1.MemberService/Templates":        "only the templates that it may store",
	"join: POST /cluster.v1.JoinService/Join":                 "needs a join token",
	"join: POST /cluster.v1.JoinService/Invite":               "needs the launch token",
	"join: POST /cluster.v1.JoinService/Readmit":              "only for itself",
	"join: POST /cluster.v1.ServerService/JoinServer":         "needs a server token",
	"peer: artifact stream":                                   "each request has its own rule",
	"peer: cloister-node/1":                                   "each stream has its own rule",
	"peer: cloister-tunnel/1":                                 "only as itself, to a node that shares a network with it",
	"server: cloister-link/1":                                 "each stream has its own rule",
	"server: cloister-bulk/1":                                 "each stream has its own rule",
	"server: cloister-leader/1":                               "reveals only the leader",
}

// TestEveryCallOfANodeHasARule finds the RPCs, routes, streams and protocols in the source, and tries each on each kind of host. The
// caller has registered as version 0.1, which must not turn the grants off.
func TestEveryCallOfANodeHasARule(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 2, Proxies: 1, Programs: []string{workloadDir}})
	sandboxOn(t, c, c.Nodes[0])
	sandboxOn(t, c, c.Nodes[0])
	box, peer := sandboxOn(t, c, c.Nodes[1]), mustNode(t, c, c.Nodes[1])
	c.Nodes[0].Kill()
	k := &callProber{diskCopyClient: newDiskCopyClient(t, c, c.Nodes[0]), t: t, box: box.ID, open: map[string]bool{}}
	k.requests = declaredRequests(t)
	sandboxOn(t, c, c.Nodes[1]) // the peer reports again

	server, direct := k.forward(t, net.JoinHostPort(c.Server.Addr.String(), "3003")), k.forward(t, peer.Address)
	serverTLS := k.id.ClientTLS(types.Member{Role: types.RoleServer})
	k.tryStreams("server", link.Endpoint{})
	k.tryRequests("server", k.link.HTTPClient(), link.BaseURL)
	k.tryRequests("join", &http.Client{Transport: &http.Transport{TLSClientConfig: serverTLS.Clone(), ForceAttemptHTTP2: true}}, "https://"+server)
	for _, to := range []link.Endpoint{{Node: types.NodeID(peer.ID), Address: direct}, {Node: types.NodeID(peer.ID)}, {Node: types.NodeID(mustNode(t, c, c.Server).ID)}} {
		k.tryStreams("peer", to)
		k.tryRequests("peer", k.dialer().ArtifactClient(to), link.BaseURL)
		k.tryTunnel(to)
	}
	proxy, err := auth.OpenIdentity(filepath.Join(c.Proxies[0].DataDir(), "identity"))
	if err != nil {
		t.Fatal(err)
	}
	k.tryStreams("proxy", link.Endpoint{Node: types.NodeID(proxy.Member().ID)})
	k.tryProtocols("peer", direct, k.id.ClientTLS(types.Member{Role: types.RoleNode, ID: peer.ID}))
	registration := k.registration()
	registration.Version = peer.Version // a cluster with old nodes admits no server
	if _, err := k.node.Register(t.Context(), registration); err != nil {
		t.Fatal(err)
	}
	c.AddServer("second") // the protocols between servers exist only now
	k.tryProtocols("server", server, serverTLS)

	for call := range k.open {
		if openToNodes[call] == "" {
			t.Errorf("%s is open to every node, and has no rule", call)
		}
	}
	for call := range openToNodes {
		if !k.open[call] {
			t.Errorf("%s has a rule, but was rejected or not found", call)
		}
	}
}

// inSource returns the matches of a pattern in the product's files below some directories.
func inSource(t *testing.T, pattern string, dirs ...string) (found [][]string) {
	t.Helper()
	form, root := regexp.MustCompile(pattern), os.DirFS("../..")
	for _, dir := range dirs {
		err := fs.WalkDir(root, dir, func(path string, _ fs.DirEntry, err error) error {
			if ext := filepath.Ext(path); err != nil || ext != ".go" && ext != ".proto" || strings.HasSuffix(path, "_test.go") {
				return err
			}
			text, err := fs.ReadFile(root, path)
			found = append(found, form.FindAllStringSubmatch(string(text), -1)...)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return found
}

// declaredRequests returns METHOD PATH for each RPC, and for each route of the daemon outside the public API.
func declaredRequests(t *testing.T) (all []string) {
	t.Helper()
	for _, m := range inSource(t, `Procedure += "(/.*)"`, "internal/rpc/gen") {
		all = append(all, "POST "+m[1])
	}
	dirs := []string{"internal/core", "internal/daemon", "internal/node", "internal/rpc", "internal/server/servers"}
	for _, m := range inSource(t, `"([A-Z]+ /[\w/{}.-]*)"`, dirs...) {
		all = append(all, m[1])
	}
	for _, m := range inSource(t, `(?:Path += |Handle\w*\(|serve\()"(/[\w/{}.-]*)"`, dirs...) {
		all = append(all, "GET "+m[1], "PUT "+m[1], "POST "+m[1])
	}
	for _, want := range []string{"GET /checkpoints/{id}", "POST /vms/{id}/disk", "GET /volumes/{id}/tree", "PUT /daemon/upgrade", "POST /agent.v1.AgentService/Fetch"} {
		if !slices.Contains(all, want) {
			t.Fatalf("the search of the source has missed %s", want)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// callProber records the calls that hosts accept from a node.
type callProber struct {
	*diskCopyClient
	t        *testing.T
	box      string
	requests []string
	open     map[string]bool
}

func (k *callProber) dialer() *link.NodeDialer {
	return link.NewNodeDialer(link.NodeDialerConfig{TLS: k.id.ClientTLS, Via: k.link})
}

func (k *callProber) tryStreams(host string, to link.Endpoint) {
	for kind := range link.Kind(255) {
		head := link.Head{Kind: kind}
		if kind == link.Guest {
			head = link.GuestHead(to.Node, types.SandboxID(k.box), 49983)
		}
		for suffix, from := range map[string]types.Member{"": {}, " on behalf of a server": {Role: types.RoleServer, ID: "server"}} {
			head.From = from
			if conn, err := k.dialer().Dial(k.t.Context(), to, head); err == nil {
				_ = conn.Close()
				k.open[fmt.Sprintf("%s: %s stream%s", host, kind, suffix)] = true
			}
		}
	}
}

// tryRequests sends no content type, so an RPC that admits the caller fails without any effect.
func (k *callProber) tryRequests(host string, h *http.Client, base string) {
	defer h.CloseIdleConnections()
	wildcard := regexp.MustCompile(`\{.*?\}`)
	for _, request := range k.requests {
		method, path, _ := strings.Cut(request, " ")
		if k.admits(h, method, base+wildcard.ReplaceAllString(path, k.box), http.Header{}) {
			k.open[host+": "+request] = true
		}
	}
}

func (k *callProber) tryTunnel(to link.Endpoint) {
	h := k.dialer().ArtifactClient(to)
	defer h.CloseIdleConnections()
	for suffix, as := range map[string]string{"": k.id.Member().ID, " as another node": string(to.Node)} {
		if k.admits(h, http.MethodGet, link.BaseURL+"/tunnel", http.Header{"Upgrade": {"cloister-tunnel/1"}, "Cloister-Node": {as}}) {
			k.open["peer: cloister-tunnel/1"+suffix] = true
		}
	}
}

// admits reports whether a request has reached a handler that did not deny it.
func (k *callProber) admits(h *http.Client, method, url string, header http.Header) bool {
	req, err := http.NewRequestWithContext(k.t.Context(), method, url, http.NoBody)
	if err != nil {
		k.t.Fatal(err)
	}
	req.Header = header
	resp, err := h.Do(req)
	if err != nil {
		k.t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
	return resp.StatusCode != http.StatusForbidden && resp.StatusCode != http.StatusMethodNotAllowed && string(body) != "404 page not found\n"
}

// tryProtocols counts a protocol as open if the host sends something, or waits for the caller.
func (k *callProber) tryProtocols(host, address string, conf *tls.Config) {
	for _, m := range inSource(k.t, `= "(cloister-\w+/\d+)"`, "internal") {
		conn, err := link.Dial(k.t.Context(), address, conf, m[1])
		if err != nil {
			continue
		}
		call, wait := host+": "+m[1], 30*time.Second
		if openToNodes[call] != "" {
			wait = 100 * time.Millisecond
		}
		_ = conn.SetReadDeadline(time.Now().Add(wait))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			k.open[call] = true
		}
		_ = conn.Close()
	}
}
