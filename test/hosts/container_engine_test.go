package hosts_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

// containerLab is a cluster with an ordinary node, and a node whose containers are for the project evals.
type containerLab struct {
	recoveryLab
	trusted *harness.Machine
}

func newContainerLab(t *testing.T) containerLab {
	t.Helper()
	l := newRecoveryLab(t, 1)
	l.cli("project", "create", "evals")
	trusted := l.Join(l.Lab.Machine("trusted"), "node", "--container-projects", "evals")
	l.Wait("the node", func(ctx context.Context) bool {
		n, err := l.Node(ctx, trusted)
		return err == nil && n.State == "ready"
	})
	return containerLab{l, trusted}
}

func (l containerLab) evals(args ...string) string {
	l.t.Helper()
	return strings.TrimSpace(l.cli(append([]string{"--project", "evals"}, args...)...))
}

// withErrors returns the arguments with which sh runs cloister, and prints its errors too.
func withErrors(t *testing.T, args []string) []string {
	t.Helper()
	return append([]string{"-c", `exec "$0" "$@" 2>&1`, harness.Binary(t)}, args...)
}

func (l containerLab) refused(want string, args ...string) {
	l.t.Helper()
	if out, code := l.Server.Run(l.t.Context(), "sh", withErrors(l.t, append([]string{"--data-dir", l.Server.DataDir()}, args...))...); code == 0 || !strings.Contains(out, want) {
		l.t.Errorf("cloister %s: exit code %d, %s; want an error with %q", strings.Join(args, " "), code, out, want)
	}
}

func (l containerLab) awaitRunning(id string, after int64) {
	l.t.Helper()
	l.Wait("the sandbox to run", func(ctx context.Context) bool {
		s, err := l.Client().WithProject("evals").GetSandbox(ctx, id)
		if err != nil || s.State != "running" || s.Generation <= after {
			return false
		}
		_, code := l.Server.CLI(ctx, "--project", "evals", "sandbox", "exec", id, "true")
		return code == 0
	})
}

func TestContainerEngine(t *testing.T) {
	t.Parallel()
	l := newContainerLab(t)
	api := l.Client().WithProject("evals")
	id := l.evals("sandbox", "create", "--engine", "container", "--timeout", "0", "--cpus", "1", "--memory", "128MiB")
	get := func() client.Sandbox {
		s, err := api.GetSandbox(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	wantOutput := func(script, want string) {
		t.Helper()
		if got := l.evals("sandbox", "exec", id, script); got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		t.Fatal(err)
	}
	wantOutput("uname -r", strings.TrimSpace(string(release)))
	if s := get(); s.Isolation != "container" || l.Machine(s.NodeID) != l.trusted {
		t.Errorf("got the isolation %q on node %s", s.Isolation, s.NodeID)
	}

	t.Log("other projects stay off the node")
	l.refused("container-projects", "sandbox", "create", "--engine", "container")
	for range 4 {
		if s, err := l.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 60}); err != nil || l.Machine(s.NodeID) == l.trusted {
			t.Errorf("a sandbox of the default project: node %s, %v", s.NodeID, err)
		}
	}

	if out := l.evals("schedule", "explain"); strings.Contains(out, "dedicated") {
		t.Errorf("the explanation is for another project:\n%s", out)
	}

	t.Log("the smoke test uses the node in its own project")
	if out := l.cli("smoke"); strings.Count(out, "kill tests passed") < 2 || strings.Contains(out, "not tested") {
		t.Errorf("smoke:\n%s", out)
	}

	t.Log("a command that exhausts the memory dies alone")
	l.refused("out of memory", "--project", "evals", "sandbox", "exec", id, "tail /dev/zero")

	t.Log("commands cannot take the threads that the guest agent needs")
	wantOutput(`until [ "$(ulimit -Hu)" = 896 ] || [ $SECONDS -gt 20 ]; do sleep 0.1; done; ulimit -Hu`, "896") // of 1,024

	t.Log("a pause keeps the files, and says that it cannot keep the memory")
	wantOutput("echo first >/tmp/notes; sleep 1000 >/dev/null 2>&1 & echo $! >/tmp/pid", "")
	l.refused("files", "--project", "evals", "sandbox", "pause", id)
	if _, err := api.PauseSandbox(t.Context(), id, "files"); err != nil {
		t.Fatal(err)
	}
	l.evals("sandbox", "resume", "--timeout", "1h", id)
	wantOutput("cat /tmp/notes; sleep 1000 >/dev/null 2>&1 & echo $! >/tmp/pid", "first")

	t.Log("the processes survive the daemon, which does not start without its setting")
	l.trusted.Signal(syscall.SIGKILL)
	before := get().Generation
	if out, code := l.trusted.AgainUntilExit(t.Context()); code == 0 || !strings.Contains(out, id) {
		t.Errorf("without container-projects: exit code %d, %s; want an error that names the container", code, out)
	}
	l.trusted.Again("--container-projects", "evals")
	l.awaitRunning(id, before)
	wantOutput("kill $(cat /tmp/pid); echo second >>/tmp/notes; sync", "")

	t.Log("the latest files survive the host")
	before = get().Generation
	l.trusted.Kill()
	l.trusted.Again("--container-projects", "evals")
	l.awaitRunning(id, before)
	wantOutput("cat /tmp/notes", "first\nsecond")
	if get().RecoveredAt.IsZero() {
		t.Error("the record does not show the recovery")
	}

	l.evals("sandbox", "kill", id)
	if _, err := os.Stat(filepath.Join(l.trusted.DataDir(), "node", "container", id)); !os.IsNotExist(err) {
		t.Errorf("the disk of the killed sandbox: %v", err)
	}

	t.Log("only an administrator ends the dedication")
	l.trusted.Signal(syscall.SIGTERM)
	other := l.Lab.Machine("other")
	other.Start(append([]string{"join", l.Server.Addr.String(), "--token", l.Token("node", "--allow", "evals").Text, "--container-projects", "web"}, l.Flags()...)...)
	l.Wait("the rejection in the node's status", func(ctx context.Context) bool {
		out, _ := other.CLI(ctx, "status")
		return strings.Contains(out, "cloister node allow")
	})
	l.trusted.Start(append([]string{"node"}, fastFailureFlags()...)...)
	l.Wait("the node without its setting", func(ctx context.Context) bool {
		n, err := l.Node(ctx, l.trusted)
		return err == nil && n.State == "ready" && !slices.Contains(n.Engines, types.EngineContainer.NodeCapability())
	})
	l.cli("node", "cordon", l.Nodes[0].Name)
	l.refused("dedicated", "sandbox", "create")
	l.cli("node", "allow", l.trusted.Name, "--all")
	l.cli("sandbox", "create")
	l.Wait("the audit entry", func(context.Context) bool { return strings.Contains(l.cli("audit", "ls"), "allowed-projects") })
}

func TestContainersOnAServerNeedConsent(t *testing.T) {
	t.Parallel()
	d := harness.New(t, "--container-projects", "default")
	out, err := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"up", "--detach"}, d.Flags...)...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "container-on-server") {
		t.Errorf("got %v, %s; want an error that names the setting", err, out)
	}
}
