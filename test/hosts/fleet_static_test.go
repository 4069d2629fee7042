package hosts_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestStaticFleet covers a proxy that cannot connect to the server, so that the server connects to the proxy.
func TestStaticFleet(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Programs: []string{workloadDir}, Flags: []string{"--lifecycle-recheck", "100ms"}})
	edge := c.Lab.Machine("edge")
	c.Lab.Mute(edge, c.Server)
	f := static{c, edge}
	f.refusals(t)
	f.join(t)
	c.Server.Signal(syscall.SIGTERM)
	c.Server.Again("--proxies", "https://"+net.JoinHostPort(edge.Addr.String(), "3005"))
	c.Wait("the node to be back", func(ctx context.Context) bool {
		n, err := c.Node(ctx, c.Nodes[0])
		return err == nil && n.State == "ready"
	})
	f.missing(t)
	s := f.sandbox(t)
	t.Run("idle", func(t *testing.T) { f.idle(t, s) })
	t.Run("server", func(t *testing.T) { f.server(t, s) })
	t.Run("proxy", func(t *testing.T) { f.proxy(t, s) })
}

// static is a cluster with a proxy that waits for the server to connect.
type static struct {
	*harness.Cluster
	edge *harness.Machine
}

// refusals checks that conflicting settings are rejected.
func (f static) refusals(t *testing.T) {
	t.Helper()
	for _, args := range [][]string{
		{"proxy", "--proxies", "https://192.0.2.9:3005"},
		{"server", "--link-addr", ":3005"},
		{"server", "--proxies", "https://192.0.2.9:3005,192.0.2.9"},
		{"server", "--proxies", "https://me@192.0.2.9:3005/path"},
	} {
		if out, code := f.edge.CLI(t.Context(), args...); code != 2 {
			t.Errorf("%q: exit code %d, %s", args, code, out)
		}
	}
}

// join joins the host through a temporary tunnel, like that of `ssh -R 3003:localhost:3003 edge` on the server.
func (f static) join(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if c, err := f.edge.Dial(ctx, "tcp", net.JoinHostPort(f.Server.Addr.String(), "3003")); err == nil {
		_ = c.Close()
		t.Fatal("the proxy can dial the server")
	}
	token := f.Token("proxy")
	defer tunnel(t, f.edge, f.Server, "127.0.0.1:3003")()
	out, code := f.edge.CLI(t.Context(), "join", "127.0.0.1:3003", "--token", token.Text, "--role", "proxy", "--name", f.edge.Name, "--no-start")
	if code != 0 {
		t.Fatalf("join: exit code %d, %s", code, out)
	}
}

// tunnel forwards connections from an address on one host to the same address on another.
func tunnel(t *testing.T, from, to *harness.Machine, address string) (end func()) {
	t.Helper()
	l, err := from.Listen(t.Context(), address)
	if err != nil {
		t.Fatal(err)
	}
	var passing sync.WaitGroup
	passing.Go(func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			passing.Go(func() {
				defer func() { _ = in.Close() }()
				out, err := to.Dial(t.Context(), "tcp", address)
				if err != nil {
					return
				}
				passing.Go(func() { _, _ = io.Copy(in, out); _ = in.Close() })
				_, _ = io.Copy(out, in)
				_ = out.Close()
			})
		}
	})
	return func() { _ = l.Close(); passing.Wait() }
}

// missing checks that an idle sandbox is not paused while the proxy is unreachable, and is paused once the proxy connects.
func (f static) missing(t *testing.T) {
	t.Helper()
	f.Wait("a proxy to be shown as unreachable", func(ctx context.Context) bool { return proxyAt(ctx, f.Cluster, "unreachable").State != "" })
	s, err := f.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 1, AutoPause: true, IdleTimeout: true})
	if err != nil {
		t.Fatal(err)
	}
	f.past(t, s.ID)
	f.edge.Start("proxy", "--link-addr", ":3005")
	f.ready(t)
	f.Wait("the idle sandbox to be paused", func(ctx context.Context) bool { return state(ctx, f.Server, s.ID) == "paused" })
	if err := f.Client().KillSandbox(t.Context(), s.ID); err != nil {
		t.Error(err)
	}
}

// past waits until two seconds after a sandbox's timeout, and checks that it is still running.
func (f static) past(t *testing.T, id string) {
	t.Helper()
	end := time.Now().Add(3 * time.Second) // a timeout of one second, counted from the last use
	f.Wait("a deadline to pass", func(context.Context) bool { return time.Now().After(end) })
	if got := state(t.Context(), f.Server, id); got != "running" {
		t.Errorf("sandbox %s is %s; want it running", id, got)
	}
}

func (f static) ready(t *testing.T) {
	t.Helper()
	f.Wait("the proxy to be ready", func(ctx context.Context) bool {
		status, _ := probe(ctx, f.edge, "/readyz")
		return status == http.StatusOK && proxyOf(ctx, f.Cluster, f.edge).State == "ready"
	})
}

// proxyAt returns a proxy in the given state.
func proxyAt(ctx context.Context, c *harness.Cluster, state string) client.Proxy {
	all, err := c.Client().ListProxies(ctx)
	for i := range all {
		if err == nil && all[i].State == state {
			return all[i]
		}
	}
	return client.Proxy{}
}

// sandbox creates a sandbox with the workload, a one-second idle timeout and auto-resume.
func (f static) sandbox(t *testing.T) client.Sandbox {
	t.Helper()
	s, err := f.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 1, AutoPause: true, AutoResume: true, IdleTimeout: true})
	if err != nil {
		t.Fatal(err)
	}
	work(t, f.Cluster, f.edge, s.ID)
	return s
}

// keepBusy opens a request to a sandbox and waits until the sandbox runs. Its timeout is one second, so it may have been
// paused, or be pausing, when the request arrives.
func (f static) keepBusy(t *testing.T, id string) *upload {
	t.Helper()
	stream := fleet{f.Cluster, id}.upload(t, f.edge)
	since := time.Now()
	f.Wait("the sandbox to run for two seconds", func(ctx context.Context) bool {
		if state(ctx, f.Server, id) != "running" {
			since = time.Now()
		}
		return time.Since(since) > 2*time.Second
	})
	return stream
}

// idle checks that a sandbox is paused only while it is unused, and that a request resumes it.
func (f static) idle(t *testing.T, s client.Sandbox) {
	t.Helper()
	f.Wait("the sandbox to be paused", func(ctx context.Context) bool { return state(ctx, f.Server, s.ID) == "paused" })
	checkWork(t, f.Cluster, f.edge, s.ID)
	stream := f.keepBusy(t, s.ID)
	f.past(t, s.ID)
	stream.end(t)
	f.Wait("the sandbox to be paused again", func(ctx context.Context) bool { return state(ctx, f.Server, s.ID) == "paused" })
}

// server stops the server while a request is open. The proxy must keep serving, and the restarted server must not pause the sandbox.
func (f static) server(t *testing.T, s client.Sandbox) {
	t.Helper()
	checkWork(t, f.Cluster, f.edge, s.ID)
	stream := f.keepBusy(t, s.ID)
	f.Server.Signal(syscall.SIGKILL)
	if got, err := ask(t.Context(), f.edge, s.ID, "/ok"); err != nil || got != "ok" {
		t.Errorf("without a server: %q, %v", got, err)
	}
	f.Server.Again()
	f.ready(t)
	f.past(t, s.ID)
	stream.end(t)
	f.Wait("the sandbox to be paused", func(ctx context.Context) bool { return state(ctx, f.Server, s.ID) == "paused" })
}

// proxy stops the proxy, both gracefully and by force, and checks that the server reconnects. During a graceful stop, the proxy accepts
// connections for a while, until a second signal arrives.
func (f static) proxy(t *testing.T, s client.Sandbox) {
	t.Helper()
	f.edge.Signal(syscall.SIGTERM)
	f.edge.Again("--proxy-drain-delay", "5m")
	f.ready(t)
	if err := syscall.Kill(f.edge.PID(), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	f.Wait("the proxy to report that it is stopping", func(ctx context.Context) bool {
		status, _ := probe(ctx, f.edge, "/readyz")
		return status == http.StatusServiceUnavailable
	})
	f.Wait("the proxy to leave the list", func(ctx context.Context) bool {
		p := proxyOf(ctx, f.Cluster, f.edge)
		return p.State == "absent" || p.State == "leaving"
	})
	checkWork(t, f.Cluster, f.edge, s.ID)
	for _, sig := range []os.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		f.edge.Signal(sig)
		f.edge.Again()
		f.ready(t)
		checkWork(t, f.Cluster, f.edge, s.ID)
	}
}
