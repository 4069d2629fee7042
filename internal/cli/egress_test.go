package cli

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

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

func TestListFlags(t *testing.T) {
	w := newWorld(t)
	out := w.must("sandbox", "set-egress", w.id, "--deny-out", "192.0.2.1\r\n\n192.0.2.2, 192.0.2.3\n", "--deny-out", "192.0.2.4")
	if !strings.Contains(out, "192.0.2.1, 192.0.2.2, 192.0.2.3, 192.0.2.4\n") {
		t.Errorf("a list with several lines: %s", out)
	}
	for _, args := range [][]string{
		{"sandbox", "create", "--deny-out", ""},
		{"sandbox", "create", "--allow-out", " \n"},
		{"vm", "create", "a", "--deny-out", ""},
		{"secret", "create", "a", "--host", ""},
		{"volume", "serve-nfs", "/missing/directory", "--clients", ""},
	} {
		if r := w.do(args...); r.code != exitUsage || !strings.Contains(r.err, "expected at least one entry") {
			t.Errorf("%q: code %d, %s", args, r.code, r.err)
		}
	}
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if list, ok := f.Value.(pflag.SliceValue); ok && f.Value.Type() == "stringSlice" {
				if err := f.Value.Set("a\nb"); len(list.GetSlice()) != 2 {
					t.Errorf("%s --%s reads two lines as %q, error %v; use config.ListVar", c.CommandPath(), f.Name, list.GetSlice(), err)
				}
			}
		})
		for _, sub := range c.Commands() {
			visit(sub)
		}
	}
	visit(Command())
}

func TestInjectMistakes(t *testing.T) {
	w := newWorld(t)
	w.in = strings.NewReader("value")
	w.must("secret", "create", "token", "--host", "*.a.test")
	const header = "=Key:${e2b.secrets.token}"
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"create --no-internet --inject x.a.test" + header, 0, "do not allow x.a.test"},
		{"create --inject b.test" + header, 0, "token is bound to other hosts than b.test"},
		{"create --inject a.test=Key:${e2b.secrets.nope}", 0, "nope does not exist"},
		{"create --inject a.test=Key:1 --inject A.test=key:2", exitUsage, "given twice"},
		{"create --inject a.test=Key:1 --inject A.test=Other:2", 0, ""},
		{"set-egress ID --no-internet --allow-out b.test --inject x.a.test" + header, 0, "do not allow x.a.test"},
		{"set-egress ID --no-internet --allow-out 192.0.2.7 --inject x.a.test" + header, 0, ""},
		{"set-egress ID --no-internet --allow-out x.a.test --inject *.a.test" + header, 0, ""},
		{"set-egress ID --inject x.a.test" + header, exitUsage, "add --clear"},
		{"set-egress ID --clear --inject x.a.test" + header, 0, ""},
		{"set-egress ID --inject y.a.test" + header, 0, ""},
	} {
		r := w.do(strings.Fields("sandbox " + strings.Replace(c.args, "ID", w.id, 1))...)
		if r.code != c.code || !strings.Contains(r.err, c.says) || c.says == "" && r.err != "" {
			t.Errorf("%s: code %d, %q; want %d, %q", c.args, r.code, r.err, c.code, c.says)
		}
	}
}
