package e2e_test

import (
	"os"
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/test/harness"
)

// checkOutbound copies the Compose example, and replaces its rule with an allowlist. The solution then fails unless the agent's container
// reaches only the allowed host.
const checkOutbound = `cp -r examples/compose allowlist
sed -i '0,/"no-network"/s//"allowlist"\nallowed_hosts = ["deb.debian.org"]/' allowlist/task.toml
sed -i '1a curl -sSI -m 60 http://deb.debian.org/debian/ || exit\n! curl -sSI -m 10 http://pypi.org/ || exit' allowlist/solution/solve.sh
harbor run --path allowlist --agent oracle --env e2b`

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
	harbor.run(harbor.guide("Compose tasks in Harbor"), rewards(1, 1), checkOutbound, rewards(1, 1))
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
