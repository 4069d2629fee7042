package hosts_test

import (
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// TestImageModesAfterAnUpgrade upgrades a server of 0.6, and then its node.
func TestImageModesAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	const addr, image, task = "127.0.0.1:5000", "127.0.0.1:5000/task:1", "vf-0123456789abcdef01234567"
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Program: harness.Release(t, harness.Release06)})
	r := registry.New(t, "")
	r.Push("task:1", registry.Image(t, v1.Config{WorkingDir: "/app"}, harness.TinyTree(t)))
	r.Serve(c.Nodes[0].Listen(t.Context(), addr))
	wantStart := func(project, template, want string) {
		t.Helper()
		id := cliOn(t, c.Server, "--project", project, "sandbox", "create", "--template", template)
		if got := cliOn(t, c.Server, "--project", project, "sandbox", "exec", id, "echo $USER $PWD"); got != want {
			t.Errorf("%s in the project %s starts as %q, want %q", template, project, got, want)
		}
		mustRun(t, c.Server, "--project", project, "sandbox", "kill", id)
	}
	const asE2B, asDocker = "user /home/user", "root /app"
	mustRun(t, c.Server, "project", "create", "unused")
	wantStart("default", "docker://"+image, asE2B)
	mustRun(t, c.Server, "template", "create", task, "--from", image, "--bare")

	upgradeHost(t, c, c.Server)
	wantStart("default", task, asE2B)
	mustRun(t, c.Server, "template", "create", task, "--from", image, "--bare")
	for _, upgrade := range []*harness.Machine{c.Server, c.Nodes[0]} { // the server's second start migrates nothing
		upgradeHost(t, c, upgrade)
		wantStart("default", "docker://"+image, asE2B)
		wantStart("default", task, asDocker)
		wantStart("unused", "docker://"+image, asDocker)
	}
}
