// Package smoke tests a running cluster. On each node it creates a sandbox, uses it as clients do, and kills it.
//
// It kills its sandboxes even if it is interrupted. Run is safe for concurrent use.
package smoke

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

const (
	// nodeTimeout limits the test of one node, and templateTimeout the build of the first template.
	nodeTimeout     = time.Minute
	templateTimeout = 20 * time.Minute
	portTimeout     = 5 * time.Second
	// proxyTimeout is how long a newly started proxy may take to report.
	proxyTimeout = 20 * time.Second
	// firstReportTimeout is the same for a node that has joined, or whose server has restarted.
	firstReportTimeout = 30 * time.Second
	lifetime           = 120 // seconds, in case this process is killed
)

// Run tests the daemon behind a connection. For a member, it checks the link to the server. For a server, it tests each node.
func Run(ctx context.Context, cn *clientconn.Conn, notify func(step string)) ([]preflight.Finding, error) {
	st, err := RetryBusy(ctx, cn.API.GetStatus)
	if err != nil {
		return nil, cn.Check(err)
	}
	if st.Member != nil {
		return append([]preflight.Finding{evalMember(st.Member), passed("service", "version "+st.Version+" running since "+st.StartedAt.UTC().Format(time.DateTime))}, tryPorts(ctx, cn)...), nil
	}
	servers, out := tryServers(ctx, cn.API)
	nodes, err := awaitNodes(ctx, cn, servers)
	if err != nil {
		return nil, cn.Check(err)
	}
	proxies, err := awaitProxies(ctx, cn, time.Since(st.StartedAt) < recentStart)
	if err != nil {
		return nil, cn.Check(err)
	}
	proxies = withoutServers(ctx, cn.API, proxies, servers)
	out = append(out, evalProxies(proxies)...)
	if len(nodes) == 0 {
		return append(out, failed("nodes", "no node has joined, so no sandbox can run", "cloister token create")), nil
	}
	failure, err := awaitTemplate(ctx, cn, st.StartedAt, notify)
	if err != nil {
		return out, err
	}
	if failure != "" {
		return append(out, failed("template "+defaultTemplate, "its build failed: "+failure,
			"without internet access, use `cloister bundle create` and --bundle, or set base-sources to local files")), nil
	}
	if nodes, err = RetryBusy(ctx, cn.API.ListNodes); err != nil { // their states may have changed during the wait
		return out, cn.Check(err)
	}
	notify(fmt.Sprintf("testing a sandbox on each of %d nodes", len(nodes)))
	return append(out, tryNodes(ctx, cn, nodes, servers, proxies)...), ctx.Err()
}

// tryNodes tests the nodes concurrently, except those that are down or that a restore has left behind.
func tryNodes(ctx context.Context, cn *clientconn.Conn, nodes []client.Node, servers []client.Server, proxies []client.Proxy) []preflight.Finding {
	stale := StaleNodes(ctx, cn.API)
	found := make([]preflight.Finding, len(nodes))
	var trying sync.WaitGroup
	members, unknown := RetryBusy(ctx, cn.API.ListMembers)
	for i := range nodes {
		n := &nodes[i]
		joined := onServer(servers, n.ID) || slices.ContainsFunc(members, func(m client.ClusterMember) bool { return m.ID == n.ID })
		found[i] = preflight.Finding{Check: "node " + n.Name, Level: preflight.LevelWarn, Remedy: "cloister node rm --force " + n.ID}
		switch {
		case unknown == nil && !joined && (n.State == "down" || n.State == "suspect"):
			found[i].Detail = "this is a server's node from before a restore, or before the server became server-only"
			found[i].Remedy = "run a node on its host again or, to abandon its data, run `" + found[i].Remedy + "`"
		case stale[n.ID]:
			found[i].Detail, found[i].Remedy = NotReconnected, "start it or, if it is lost, run `"+found[i].Remedy+"`"
		case isDown(*n):
			found[i] = notConnected(n)
		default:
			trying.Go(func() {
				if found[i] = tryNode(ctx, cn, n, proxies); found[i].Level == preflight.LevelFail && isSilent(ctx, cn, n.ID) {
					found[i] = notConnected(n)
				}
			})
		}
	}
	trying.Wait()
	if !slices.ContainsFunc(found, func(f preflight.Finding) bool { return f.Level != preflight.LevelWarn && f.Detail != NotConnected }) {
		return slices.Concat(found, []preflight.Finding{failed("nodes", "no node is connected, so no sandbox can run", "see `cloister node ls`")})
	}
	return found
}

func isDown(n client.Node) bool { return n.State == "down" }

// isSilent reports whether the server misses the heartbeats of a node.
func isSilent(ctx context.Context, cn *clientconn.Conn, id string) bool {
	nodes, _ := RetryBusy(ctx, cn.API.ListNodes) // after an error, the caller reports its own
	return slices.ContainsFunc(nodes, func(n client.Node) bool { return n.ID == id && (isDown(n) || n.State == "suspect") })
}

// allDown reports whether the cluster has nodes, and all of them are down.
func allDown(ctx context.Context, cn *clientconn.Conn) bool {
	nodes, _ := cn.API.ListNodes(ctx) // the caller retries
	return len(nodes) > 0 && len(slices.DeleteFunc(nodes, isDown)) == 0
}

func notConnected(n *client.Node) preflight.Finding {
	return failed("node "+n.Name, NotConnected, "run `cloister status` on it or, if it is lost, run `cloister node rm "+n.ID+"`")
}

// awaitNodes returns the nodes once all that have joined report to the server, or after firstReportTimeout.
func awaitNodes(ctx context.Context, cn *clientconn.Conn, servers []client.Server) ([]client.Node, error) {
	within, cancel := context.WithTimeout(ctx, firstReportTimeout)
	defer cancel()
	members, _ := RetryBusy(ctx, cn.API.ListMembers) // a caller without this permission waits for none
	for _, s := range servers {
		if s.NodeID != "" && s.State != "unreachable" {
			members = append(members, client.ClusterMember{ID: s.NodeID, Role: "node"})
		}
	}
	for {
		nodes, err := RetryBusy(ctx, cn.API.ListNodes)
		missing := func(m client.ClusterMember) bool {
			return m.Role == "node" && !slices.ContainsFunc(nodes, func(n client.Node) bool {
				return n.ID == m.ID && n.State != "suspect" && n.State != "down"
			})
		}
		if err != nil || !slices.ContainsFunc(members, missing) || !retry.Wait(within, 500*time.Millisecond) {
			return nodes, err
		}
	}
}

// tryPorts dials this host's node at its advertised address. It does nothing on a proxy.
func tryPorts(ctx context.Context, cn *clientconn.Conn) []preflight.Finding {
	nodes, err := RetryBusy(ctx, cn.API.ListNodes)
	if err != nil || len(nodes) != 1 || nodes[0].Address == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, portTimeout)
	defer cancel()
	at := nodes[0].Address
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", at)
	if err != nil {
		return []preflight.Finding{failed("port", err.Error(), "check that "+at+" is an address of this host, or change node-address")}
	}
	_ = c.Close() // the connection was the test
	return []preflight.Finding{passed("port", "the advertised address "+at+" accepts connections from this host")}
}

func failed(check, detail, remedy string) preflight.Finding {
	return preflight.Finding{Check: check, Level: preflight.LevelFail, Detail: detail, Remedy: remedy}
}

func passed(check, detail string) preflight.Finding {
	return preflight.Finding{Check: check, Level: preflight.LevelOK, Detail: detail}
}

func evalMember(m *client.Membership) preflight.Finding {
	check := m.Role + " " + m.Name
	switch {
	case m.Refused != "":
		return failed(check, m.Refused, "cloister join SERVER --token TOKEN")
	case !m.Connected:
		return failed(check, "cannot reach the server: "+strings.Join(m.Servers, ", "), "check that the server is running and that this host can reach its cluster port")
	}
	return passed(check, "registered with "+strings.Join(m.Servers, ", "))
}

// awaitProxies returns the proxies once newly started ones have reported, or after proxyTimeout. After a server restart, it also waits for
// those that are not ready.
func awaitProxies(ctx context.Context, cn *clientconn.Conn, restarted bool) ([]client.Proxy, error) {
	within, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()
	for {
		all, err := RetryBusy(ctx, cn.API.ListProxies)
		awaited := func(p client.Proxy) bool { return p.State == "absent" || restarted && p.State != "ready" }
		if err != nil || !slices.ContainsFunc(all, awaited) || !retry.Wait(within, 200*time.Millisecond) {
			return all, err
		}
	}
}

func evalProxies(all []client.Proxy) []preflight.Finding {
	var out []preflight.Finding
	for _, p := range all {
		if p.State != "ready" {
			out = append(out, failed("proxy "+p.Name, "it is "+p.State, "run `cloister logs` on the proxy for details"))
		}
	}
	return out
}

// defaultTemplate is the template of a sandbox that specifies none.
const defaultTemplate = "base"

// lastBuild returns the newest build of the default template, and whether any build is ready.
func lastBuild(ctx context.Context, cn *clientconn.Conn) (last client.TemplateBuild, ready bool) {
	t, _ := cn.API.GetTemplate(ctx, defaultTemplate) // it may not exist yet
	for _, b := range t.Builds {
		ready = ready || b.State == client.BuildReady
		if !b.CreatedAt.Before(last.CreatedAt) {
			last = b
		}
	}
	return last, ready
}

// rebuildTime is how long a server may take to start rebuilding a template that no node has.
const rebuildTime = 5 * time.Second

// recentStart is how long after a server's start its failed build is considered current. Later the cause may have been fixed, so the next
// attempt decides.
const recentStart = 2 * time.Minute

// awaitTemplate waits until a sandbox can be created: the first node builds the default template. It returns the error of a
// failed build as failure. started is the start of the server.
func awaitTemplate(ctx context.Context, cn *clientconn.Conn, started time.Time, notify func(step string)) (failure string, err error) {
	began := time.Now()
	since := began
	if began.Sub(started) < recentStart {
		since = started
	}
	ctx, cancel := context.WithTimeout(ctx, templateTimeout)
	defer cancel()
	for told := ""; ; {
		b, ready := lastBuild(ctx, cn)
		s, err := cn.API.CreateSandbox(ctx, client.CreateSandboxRequest{TimeoutSeconds: lifetime})
		switch {
		case err == nil:
			return "", cn.API.KillSandbox(ctx, s.ID)
		case ready && !b.FinishedAt.IsZero() && time.Since(began) > rebuildTime, allDown(ctx, cn):
			return "", nil // the test of each node reports the cause
		case !ready && b.State == client.BuildFailed && b.FinishedAt.After(since) && b.CreatedAt.After(started):
			return b.Error, nil
		}
		refusal, answered := errors.AsType[*client.APIError](err)
		if !answered || refusal.StatusCode == http.StatusUnauthorized || refusal.StatusCode == http.StatusForbidden {
			return "", cn.Check(err)
		}
		if reason := cmp.Or(b.Error, told, refusal.Message); reason != told {
			told = reason
			notify("waiting for the first template: " + reason)
		}
		if !retry.Wait(ctx, 200*time.Millisecond) {
			return "", fmt.Errorf("cannot create a sandbox: %w", err)
		}
	}
}

// tryNode creates a sandbox on a node, uses it and kills it.
func tryNode(ctx context.Context, cn *clientconn.Conn, n *client.Node, proxies []client.Proxy) preflight.Finding {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	check, began := "node "+n.Name, time.Now()
	if slices.Contains([]string{"cordoned", "draining", "drained"}, n.State) {
		return passed(check, "not tested: it is "+n.State)
	}
	cn, s, err := createOn(ctx, cn, n)
	if errors.Is(err, errNoProject) {
		return passed(check, "not tested: it serves only "+strings.Join(n.ContainerProjects, ", ")+", and no such project is available")
	}
	if err != nil {
		return failed(check, "cannot create a sandbox: "+err.Error(), "run `cloister schedule explain` for the reason, and `cloister logs` on the node for details")
	}
	err = use(ctx, cn, s, proxies)
	end, stop := context.WithTimeout(context.WithoutCancel(ctx), nodeTimeout)
	defer stop()
	if err = errors.Join(err, cn.API.KillSandbox(end, s.ID)); err != nil {
		return failed(check, fmt.Sprintf("sandbox %s: %v", s.ID, err), "run `cloister logs` on "+n.Name+" for details")
	}
	return passed(check, fmt.Sprintf("sandbox create, command, network, file, port and kill tests passed in %s", time.Since(began).Round(time.Millisecond)))
}

var errNoProject = errors.New("no project of the node is available")

// createOn creates a sandbox on a node, and returns it with a connection to its project. On a dedicated node, that is the first of the
// node's projects that exists and that the caller may use.
func createOn(ctx context.Context, cn *clientconn.Conn, n *client.Node) (*clientconn.Conn, client.Sandbox, error) {
	req := client.CreateSandboxRequest{
		TimeoutSeconds: lifetime, Metadata: map[string]string{"cloister": "smoke-test", "cloister.dev/node-selector": "cloister.dev/node=" + n.ID},
	}
	if len(n.ContainerProjects) == 0 {
		s, err := cn.API.CreateSandbox(ctx, req)
		return cn, s, err
	}
	for _, project := range n.ContainerProjects {
		in := cn.InProject(project)
		s, err := in.API.CreateSandbox(ctx, req)
		if e, ok := errors.AsType[*client.APIError](err); !ok || e.StatusCode != http.StatusNotFound && e.StatusCode != http.StatusForbidden {
			return in, s, err
		}
	}
	return nil, client.Sandbox{}, errNoProject
}

// hasNetwork is a script that succeeds if an interface other than loopback exists.
const hasNetwork = `while read -r link rest; do case "$link" in lo:*) ;; *:*) exit 0 ;; esac; done < /proc/net/dev; exit 1`

func use(ctx context.Context, cn *clientconn.Conn, s client.Sandbox, proxies []client.Proxy) error {
	g, err := cn.Open(ctx, s, "root")
	if err != nil {
		return err
	}
	if err := g.Command(ctx, "/bin/sh", "-c", hasNetwork); err != nil {
		if plain := g.Command(ctx, "/bin/sh", "-c", "exit 0"); plain != nil {
			return fmt.Errorf("command: %w", plain)
		}
		return fmt.Errorf("network: %w", err)
	}
	const name, text = "/tmp/cloister-smoke", "kept\n"
	var back bytes.Buffer
	_, err = g.Upload(ctx, name, strings.NewReader(text), int64(len(text)))
	if err == nil {
		err = g.Download(ctx, name, func() (io.Writer, error) { return &back, nil })
	}
	if err == nil && back.String() != text {
		err = fmt.Errorf("wrote %q, but read back %q", text, back.String())
	}
	if err != nil {
		return fmt.Errorf("file: %w", err)
	}
	if err := checkHealth(ctx, g.URL, g.Do); err != nil {
		return fmt.Errorf("port: %w", err)
	}
	return checkProxies(ctx, s, proxies, cn.Local)
}

// checkProxies sends a request to the sandbox through each proxy that reports its public address.
func checkProxies(ctx context.Context, s client.Sandbox, proxies []client.Proxy, inCluster bool) error {
	transport := client.NewTransport()
	if inCluster {
		transport.Proxy = nil
	}
	hc := &http.Client{Transport: transport}
	defer hc.CloseIdleConnections()
	for _, p := range proxies {
		if p.ID == "local" || p.Address == "" || p.State != "ready" {
			continue // already tested, its address is unknown, or it has its own finding
		}
		if err := checkHealth(ctx, fmt.Sprintf("%s/sandbox/%s/49983", strings.TrimSuffix(p.Address, "/"), s.ID), hc.Do); err != nil {
			return fmt.Errorf("port through proxy %s: %w", p.Name, err)
		}
	}
	return nil
}

func checkHealth(ctx context.Context, base string, do func(*http.Request) (*http.Response, error)) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/health", http.NoBody)
	if err != nil {
		return err
	}
	resp, err := do(req)
	if err != nil {
		return err
	}
	_ = resp.Body.Close() // only the status matters
	if resp.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("response status %s", resp.Status)
	}
	return nil
}
