package cli

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestEgressRules(t *testing.T) {
	w := newWorld(t)
	rows := func(out string) string { return strings.Join(strings.Fields(out), " ") }
	id := strings.TrimSpace(w.must("sandbox", "create", "--no-internet", "--allow-out", "a.test,192.0.2.7"))
	if out := rows(w.must("sandbox", "show", id)); !strings.Contains(out, "internet false allow out a.test, 192.0.2.7 deny out 0.0.0.0/0") {
		t.Errorf("show: %s", out)
	}
	if out := rows(w.must("sandbox", "set-egress", id, "--deny-out", "192.0.2.0/24")); out != "internet true deny out 192.0.2.0/24" {
		t.Errorf("set-egress: %s", out)
	}
	if out := rows(w.must("sandbox", "set-egress", id, "--clear")); out != "internet true" {
		t.Errorf("set-egress --clear: %s", out)
	}
}

// cancelAfter cancels a context once it has received a number of lines.
type cancelAfter struct {
	bytes.Buffer
	lines  int
	cancel context.CancelFunc
}

func (c *cancelAfter) Write(p []byte) (int, error) {
	if c.lines -= bytes.Count(p, []byte("\n")); c.lines <= 0 {
		c.cancel()
	}
	return c.Buffer.Write(p)
}

func TestEgressLogFollows(t *testing.T) {
	w := newWorld(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, errOut := &cancelAfter{lines: 2, cancel: cancel}, new(bytes.Buffer)
	code := run(ctx, &command.App{In: w.in, Out: out, Err: errOut, Environ: w.env, Args: []string{"sandbox", "egress", w.id, "--follow", "-o", "json"}})
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if code != 0 || len(lines) != 2 || !strings.HasSuffix(lines[0], `"protocol":"dns","name":"denied.example","verdict":"denied","rule":"0.0.0.0/0"}`) {
		t.Errorf("exit code %d, %s\n%s", code, errOut, out)
	}
}

func TestSecretCommands(t *testing.T) {
	w := newWorld(t)
	want := func(value string) {
		t.Helper()
		c := w.cluster.Node.TakeCredentials()[types.SandboxID(w.id)]
		if got := c.Injection.Headers["a.test"]["Key"] + c.Errors["a.test"]; !strings.HasSuffix(got, value) {
			t.Errorf("the node has %q, want %q", got, value)
		}
	}
	w.in = strings.NewReader("first\n")
	w.must("secret", "create", "Token", "--host", "a.test")
	if out := w.must("sandbox", "set-egress", w.id, "--inject", "a.test=Key: a=b:${e2b.secrets.token}"); !strings.Contains(out, "inject into  a.test") {
		t.Errorf("set-egress: %s", out)
	}
	want("a=b:first")
	w.in = strings.NewReader("second")
	w.must("secret", "rotate", "token")
	want("second")
	if out := strings.Join(strings.Fields(w.must("secret", "ls")), " "); !strings.Contains(out, "token 2 a.test") {
		t.Errorf("ls: %s", out)
	}
	w.in = strings.NewReader("third")
	w.must("secret", "rotate", "token", "--host", "b.test")
	want("other hosts than a.test")
	w.must("secret", "rm", "token")
	want("does not exist")
}
