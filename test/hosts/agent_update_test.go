package hosts_test

import (
	"crypto/sha256"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestAgentsOfReleasedTemplatesAreUpdated uses a template of another project, with two tags, a size, a variable and a start command.
func TestAgentsOfReleasedTemplatesAreUpdated(t *testing.T) {
	d := harness.New(t, "--pool-min", "0", "--pool-max", "0")
	d.Use(harness.Release(t, harness.LastRelease()))
	d.Up()
	cli := func(line string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), strings.Fields(line)...)
		if code != 0 {
			t.Fatalf("%s: exit code %d, output %q", line, code, out)
		}
		return strings.TrimSpace(out)
	}
	cli("project create evals")
	started, err := d.Client().WithProject("evals").CreateTemplate(t.Context(), client.CreateTemplateRequest{
		Name: "app", Tags: []string{"default", "v1"}, FromTemplate: "base", Bare: true, Resources: client.Resources{MemoryBytes: 300 << 20},
		Steps: []client.BuildStep{{Type: "ENV", Args: []string{"KEPT", "yes"}}}, StartCommand: "echo started >/tmp/mark; sleep 9999", ReadyCommand: "test -s /tmp/mark",
	})
	if err != nil {
		t.Fatal(err)
	}
	cli("template follow --project evals " + started.BuildID)
	inspect := func(template string) (agent [sha256.Size]byte, rest string) {
		t.Helper()
		id := cli("sandbox create --project evals --template " + template)
		exec := "sandbox exec --project evals " + id
		rest, _ = d.CLI(t.Context(), append(strings.Fields(exec), "echo $KEPT $PWD $USER; cat /tmp/mark")...)
		return sha256.Sum256([]byte(cli(exec + " cat /usr/local/bin/cloister-guest"))), rest
	}
	oldAgent, before := inspect("app:v1")
	d.Signal(syscall.SIGTERM)

	d.Use(harness.Binary(t))
	d.Up()
	if out := cli("status"); !strings.Contains(out, "in 2 of the templates") || !strings.Contains(out, "template update-agent") {
		t.Errorf("status does not count the outdated templates:\n%s", out)
	}
	if out := cli("template update-agent --project all --dry-run"); strings.Count(out, "outdated") != 2 || !strings.Contains(out, "default,v1") {
		t.Errorf("dry run:\n%s", out)
	}
	if out := cli("template update-agent --project all"); strings.Count(out, "updated") != 1 || strings.Count(out, "skipped") != 1 {
		t.Errorf("update:\n%s", out)
	}
	if out := cli("template update-agent --project all --rerun-start"); strings.Count(out, "updated") != 1 {
		t.Errorf("update with start commands:\n%s", out)
	}
	for _, name := range []string{"app", "app:v1"} {
		if agent, after := inspect(name); agent == oldAgent || after != before || !strings.Contains(after, "started") {
			t.Errorf("%s: the agent %x and %q; before, %x and %q", name, agent, after, oldAgent, before)
		}
	}
	if app, err := d.Client().WithProject("evals").GetTemplate(t.Context(), "app"); err != nil || app.Builds[0].Resources.MemoryBytes != 300<<20 {
		t.Errorf("got %+v, %v", app, err)
	}
	if out := cli("status") + cli("template update-agent --project all"); strings.Contains(out, "update-agent") || strings.Contains(out, "updated") {
		t.Errorf("afterwards:\n%s", out)
	}
}
