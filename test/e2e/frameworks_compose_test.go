package e2e_test

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/test/harness"
)

// checkOutbound returns a script that runs the Compose example with a server of the test on the agent's allowlist. The reward is 1 only if
// the agent reaches that server, and the verifier, which has no network, does not.
func checkOutbound(t *testing.T) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp4", ":0")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.NotFoundHandler(), ReadHeaderTimeout: time.Minute}}
	server.Start()
	t.Cleanup(server.Close)
	_, port, _ := net.SplitHostPort(l.Addr().String())
	return "PORT=" + port + `
read -r HOST _ < <(hostname -I)
cloister project set-services default "$HOST:$PORT"
cp -r examples/compose allowlist
sed -i "0,/\"no-network\"/s//\"allowlist\"\nallowed_hosts = [\"$HOST\"]/" allowlist/task.toml
sed -i "1a curl -sS -m 60 http://$HOST:$PORT/ || exit" allowlist/solution/solve.sh
sed -i "1a ! curl -sS -m 10 http://$HOST:$PORT/ || exit" allowlist/tests/test.sh
harbor run --path allowlist --agent oracle --env e2b`
}

// serveFromScript serves the image that a script of testdata/compose makes of Debian.
func (f *framework) serveFromScript(name, script string, config v1.Config) {
	f.t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Root(), "test", "e2e", "testdata", "compose", script))
	if err != nil {
		f.t.Fatal(err)
	}
	img, err := mutate.Config(slimImageAfter(f.t, f.d, string(text)), config)
	if err != nil {
		f.t.Fatal(err)
	}
	f.hub.Push(name, img)
}

// startCompose returns Harbor and Inspect with one daemon, whose mirror has the images of the Compose example.
func startCompose(t *testing.T) (harbor, inspect *framework) {
	t.Helper()
	harbor = startFramework(t, "harbor", "--pool-min", "0", "--pool-max", "0")
	harbor.serveStandIn("library/debian:13")
	harbor.serveFromScript("library/postgres:18", "postgres.sh", v1.Config{User: "postgres", Cmd: []string{"/usr/local/bin/start-postgres"}})
	return harbor, &framework{t: t, d: harbor.d, hub: harbor.hub, shell: lockedShell(t, "inspect")}
}

// TestComposeTasks lets the adapters build their own Docker hosts.
func TestComposeTasks(t *testing.T) {
	harbor, inspect := startCompose(t)
	harbor.serveFromScript("library/ubuntu:24.04", "ubuntu.sh", v1.Config{})
	harbor.run(harbor.guide("Compose tasks in Harbor"), rewards(1, 1), checkOutbound(t), rewards(1, 1))
	inspect.run(inspect.guide("Compose tasks in Inspect"), perfectAccuracy(1))
	harbor.wantTemplates(adapters.DockerHost)
}

// TestComposeTasksWithoutDockersServers has no image for the adapters' recipes.
func TestComposeTasksWithoutDockersServers(t *testing.T) {
	harbor, inspect := startCompose(t)
	harbor.run(
		harbor.guide("Compose tasks without internet access"), harbor.guide("Compose tasks in Harbor"), rewards(1, 1),
		"harbor run --path examples/compose --agent nop --env e2b", rewards(1, 0),
	)
	inspect.run(inspect.guide("Compose tasks in Inspect"), perfectAccuracy(1))
}
