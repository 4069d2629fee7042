package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

var update = flag.Bool("update", false, "regenerate docs/reference/cli.md")

const reference = "../../docs/reference/cli.md"

func TestReference(t *testing.T) {
	var b strings.Builder
	b.WriteString("# Commands\n\nGenerated from `internal/cli` by `go test ./internal/cli -run TestReference -update`.\n")
	a := &command.App{Out: &b, Err: &b}
	root := root(a)
	fmt.Fprintf(&b, "\n%s\n\n%s\n| Task | Commands |\n|---|---|\n", root.Long, exampleBlock(root))
	for _, group := range root.Groups() {
		var links []string
		for _, c := range root.Commands() {
			if c.GroupID == group.ID && c.IsAvailableCommand() {
				links = append(links, fmt.Sprintf("[%s](#cloister-%[1]s)", c.Name()))
			}
		}
		fmt.Fprintf(&b, "| %s | %s |\n", group.ID, strings.Join(links, ", "))
	}
	fmt.Fprintf(&b, "\nEvery command takes these flags:\n\n```\n%s```\n\n%s\n", root.PersistentFlags().FlagUsages(), markdown(exitCodeHelp))
	b.WriteString("\nOn a terminal, a command that has `--yes` prompts for confirmation. Without a terminal it proceeds, unless the flag's description says that the flag is required. It then exits with code 2.\n")
	describe(&b, root)
	if *update {
		if err := os.WriteFile(reference, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(reference)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), b.String()); d != "" {
		t.Errorf("docs/reference/cli.md is out of date; regenerate it with `go test ./internal/cli -update` (-got +want):\n%s", d)
	}
}

func describe(b *strings.Builder, c *cobra.Command) {
	for _, sub := range c.Commands() {
		if !sub.IsAvailableCommand() || c.Name() == "completion" {
			continue
		}
		heading := "##"
		if c.HasParent() {
			heading = "###"
		}
		long := sub.Long
		if long == "" || sub.Name() == "completion" {
			long = sub.Short + "."
		}
		fmt.Fprintf(b, "\n%s %s\n\n", heading, sub.CommandPath())
		flags := ownFlags(sub)
		if !sub.HasSubCommands() || flags != "" {
			fmt.Fprintf(b, "```\n%s\n```\n\n", sub.UseLine())
		}
		fmt.Fprintf(b, "%s\n\n%s", markdown(long), exampleBlock(sub))
		if flags != "" {
			fmt.Fprintf(b, "\n```\n%s```\n", flags)
		}
		describe(b, sub)
	}
}

func exampleBlock(c *cobra.Command) string {
	return "```sh\n" + strings.ReplaceAll(strings.TrimPrefix(c.Example, "  "), "\n  ", "\n") + "\n```\n"
}

// ownFlags returns a command's flags without the daemon's settings, which have their own page.
func ownFlags(c *cobra.Command) string {
	if c.Flags().Lookup("network-range") == nil {
		return c.LocalNonPersistentFlags().FlagUsages()
	}
	own, settings := pflag.NewFlagSet("", pflag.ContinueOnError), pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Flags(settings)
	c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name == "config" || f.Name != "help" && settings.Lookup(f.Name) == nil {
			own.AddFlag(f)
		}
	})
	return own.FlagUsages() + "      and every setting in config.md\n"
}

// markdown turns the indented "term  description" lines of a help text into a list.
func markdown(s string) string {
	s = regexp.MustCompile(`:\n  `).ReplaceAllString(strings.TrimSpace(s), ":\n\n  ")
	return regexp.MustCompile(`(?m)^  (\S+) +`).ReplaceAllString(s, "- `$1`: ")
}

func TestHelp(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if c.Short == "" || strings.HasSuffix(c.Short, ".") && c.Parent().Name() != "completion" {
			t.Errorf("%s: short description %q; want a non-empty one without a trailing period", c.CommandPath(), c.Short)
		}
		for _, sub := range c.Commands() {
			walk(sub)
		}
		args := append(strings.Fields(c.CommandPath())[1:], "--help")
		var out, errOut bytes.Buffer
		if code := run(t.Context(), &command.App{Out: &out, Err: &errOut, Args: args}); code != 0 || !strings.Contains(out.String(), "Usage:") || errOut.Len() > 0 {
			t.Errorf("%q: code %d, %s", args, code, errOut.String())
		}
	}
	walk(root(&command.App{}))
}

func TestCommandErrors(t *testing.T) {
	w := newWorld(t)
	for _, tc := range []struct {
		args string
		code int
		says string
	}{
		{"foo", 2, `cloister has no command "foo"; see`},
		{"statsu", 2, "did you mean `cloister status`?"},
		{"ps", 2, "did you mean `cloister sandbox ls`?"},
		{"exec", 2, "did you mean `cloister sandbox exec`?"},
		{"sandbox ps", 2, "did you mean `cloister sandbox ls`?"},
		{"sandbox crate", 2, "did you mean `cloister sandbox create`?"},
		{"help foo", 2, "unknown command `cloister foo`"},
		{"completion foo", 2, "no command"},
		{"--bad", 2, "unknown flag: --bad"},
		{"status -o xml", 2, `output format "xml": must be table, json or yaml`},
		{"status x", 2, `status: expected no arguments, got ["x"]`},
		{"sandbox show", 2, "expected one sandbox ID, got nothing"},
		{"sandbox show ''", 2, "got an empty argument"},
		{"sandbox show nope", 3, "sandbox nope was not found"},
		{"sandbox show ../keys", 3, "was not found"},
		{"sandbox create --timeout -1s", 2, "must be 0 (never) or at least 1s"},
		{"sandbox create --timeout 999h", 2, "timeout"},
		{"sandbox create --memory 1Q", 2, `size "1Q"`},
		{"sandbox create --env A", 2, "expected KEY=VALUE"},
		{"sandbox create -t nope", 3, "nope"},
		{"sandbox ls --state odd", 2, "odd"},
		{"sandbox timeout ID 500ms", 2, "expected a value such as"},
		{"sandbox create --allow-out a.test", 2, "add --no-internet"},
		{"sandbox set-egress ID", 2, "or --clear"},
		{"sandbox set-egress ID --clear --no-internet", 2, "or --clear"},
		{"sandbox egress nope", 3, "not found"},
		{"sandbox timeout nope 5m", 3, "not found"},
		{"sandbox timeout nope 1d", 3, "not found"},
		{"token create --ttl 1day", 2, `--ttl: value "1day": expected a duration such as 90s, 30m, 24h or 7d`},
		{"up --pool-min eight", 2, `--pool-min: value "eight": expected an integer`},
		{"sandbox kill", 2, "or --all"},
		{"sandbox kill --all x", 2, "or --all"},
		{"sandbox kill nope", 3, "not found"},
		{"sandbox exec ID", 2, "expected a sandbox ID and a command"},
		{"sandbox exec nope true", 3, "not found"},
		{"sandbox exec -e A ID true", 2, "expected KEY=VALUE"},
		{"sandbox shell ID", 2, "not a terminal"},
		{"sandbox cp a b", 2, "exactly one side"},
		{"sandbox cp ID:a ID:b", 2, "exactly one side"},
		{"sandbox cp /nonexistent ID:b", 1, "no such file"},
		{"sandbox cp ID:nope .", 1, "does not exist"},
		{"sandbox cp - ID:dir/", 2, "must be a file path"},
		{"template create x", 2, "--from"},
		{"template rm nope", 3, "does not exist"},
		{"template rm base", 6, "base"},
		{"template pull x", 2, "--name is required"},
		{"template push x", 2, "expected a template and a destination"},
		{"template tag x", 2, "one or more tags"},
		{"template show nope", 3, "does not exist"},
		{"sandbox pause", 2, "expected one or more sandbox IDs"},
		{"sandbox pause nope", 3, "nope"},
		{"sandbox resume nope", 3, "nope"},
		{"sandbox resume ID --timeout -1s", 2, "must be 0 (never) or at least 1s"},
		{"sandbox snapshot nope", 3, "nope"},
		{"sandbox snapshot ID --name ..", 2, ".."},
		{"sandbox fork ID --count 0", 2, "count 0: must be 1 to 100"},
		{"sandbox fork nope", 3, "nope"},
		{"sandbox rollback ID", 2, "a sandbox ID and a snapshot"},
		{"sandbox rollback ID nope", 3, "nope"},
		{"sandbox create --auto-pause-keeps all", 2, "must be memory or files"},
		{"volume serve-nfs /", 2, "dedicated to volumes"},
		{"volume serve-nfs /nonexistent", 2, "no such file"},
		{"volume serve-nfs /tmp --listen nas", 2, `--listen "nas": expected an IP address of this host`},
		{"storage-class create x --driver nfs -p path=/x", 2, "requires the parameter server"},
		{"storage-class create x --driver nfs -p server=a -p path=/x -p options=suid", 2, "nconnect"},
		{"snapshot rm", 2, "one or more snapshot IDs"},
		{"snapshot rm nope", 3, "does not exist"},
		{"snapshot show nope", 3, "cloister snapshot ls"},
		{"key revoke nope", 3, "nope"},
		{"events --since x", 2, "expected a duration such as"},
		{"events --type pause", 2, "the closest is paused"},
		{"events --limit 5000", 2, "1 to 1000"},
		{"cert", 2, "--domain"},
		{"cert --domain bad..name", 2, "bad..name"},
		{"bench --tier nope", 2, `tier "nope"`},
		{"bench --count 0", 2, "at least 1"},
		{"up --api-addr foo", 2, "expected HOST:PORT"},
		{"status --api-url ftp://x", 2, "must be http://HOST:PORT"},
		{"status --api-url http://127.0.0.1:1", 4, "cannot connect to a daemon at http://127.0.0.1:1"},
		{"status --api-key e2b_bad", 5, "key"},
	} {
		t.Run(tc.args, func(t *testing.T) {
			args := strings.Fields(strings.ReplaceAll(tc.args, "ID", w.id))
			for i := range args {
				args[i] = strings.Trim(args[i], "'")
			}
			r := w.do(args...)
			if r.code != tc.code || !strings.Contains(r.err, tc.says) || !strings.HasPrefix(r.err, "cloister: ") || r.out != "" {
				t.Errorf("code %d, out %q, err %q; want code %d and %q", r.code, r.out, r.err, tc.code, tc.says)
			}
		})
	}
}

func TestExitCodes(t *testing.T) {
	for status, want := range map[int]int{400: 2, 401: 5, 403: 5, 404: 3, 409: 6, 429: 7, 500: 1, 502: 4, 503: 7} {
		if got := exitCode(fmt.Errorf("op: %w", &client.APIError{StatusCode: status})); got != want {
			t.Errorf("HTTP %d: exit code %d, want %d", status, got, want)
		}
	}
}

func TestInterrupted(t *testing.T) {
	w := newWorld(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, args := range [][]string{{"status"}, {"sandbox", "ls"}, {"bench", "--tier", "command"}} {
		if r := w.doContext(ctx, args...); r.code != exitInterrupted || !strings.HasSuffix(r.err, "cloister: interrupted\n") {
			t.Errorf("%q: %+v", args, r)
		}
	}
}

func TestCommands(t *testing.T) {
	w := newWorld(t)
	id := strings.TrimSpace(w.must("sandbox", "create", "--timeout", "1h", "-m", "user=ada\x1b[2J"))
	if list := w.must("sandbox", "ls", "-m", "user=ada\x1b[2J"); !strings.Contains(list, id) || strings.ContainsRune(list, '\x1b') {
		t.Errorf("%q", list)
	}
	if d := w.must("sandbox", "timeout", id, "0") + w.must("sandbox", "show", id); !strings.Contains(d, "never") {
		t.Error(d)
	}
	if r := w.do("sandbox", "kill", "nope", id); r.code != 3 || r.out != id+"\n" {
		t.Errorf("%+v", r)
	}
	if all := w.must("sandbox", "kill", "--all"); !strings.Contains(all, w.id) {
		t.Error(all)
	}
	w.must("key", "create", "ci")
	w.must("sandbox", "snapshot", strings.TrimSpace(w.must("sandbox", "create")), "--name", "a")
	if r := w.do("template", "rm", "nope", "a"); r.code != 3 || r.out != "a\n" {
		t.Errorf("%+v", r)
	}
	w.must("template", "ls")
	w.must("node", "ls")
	w.must("events")
}

func TestJSON(t *testing.T) {
	w := newWorld(t)
	for _, args := range []string{
		"status", "node ls", "sandbox ls", "sandbox ls -m no=body", "sandbox show ID", "sandbox logs ID", "logs ID", "sandbox timeout ID 5m",
		"sandbox create", "template ls", "key ls", "key create ci", "events", "events --type node_down", "version", "sandbox kill --all",
		"sandbox kill --all", "cert --domain a.test",
	} {
		out := w.must(append(strings.Fields(strings.ReplaceAll(args, "ID", w.id)), "-o", "json")...)
		var v any
		if err := json.Unmarshal([]byte(out), &v); err != nil || v == nil {
			t.Errorf("%s: %v: %s", args, err, out)
		}
		keysOf(t, args, v)
	}
}

// TestYAML checks that the YAML output matches the JSON output, and that strings stay strings.
func TestYAML(t *testing.T) {
	w := newWorld(t)
	w.must("sandbox", "create", "-m", "build=007", "-m", "debug=true", "-m", "note=a: #b")
	for _, args := range []string{"sandbox ls", "node ls", "template ls", "schedule show", "key ls", "sandbox ls -m no=body"} {
		var fromYAML, fromJSON any
		text := w.must(append(strings.Fields(args), "-o", "yaml")...)
		if err := yaml.Unmarshal([]byte(text), &fromYAML); err != nil {
			t.Fatalf("%s: %v", args, err)
		}
		if err := yaml.Unmarshal([]byte(w.must(append(strings.Fields(args), "-o", "json")...)), &fromJSON); err != nil {
			t.Fatalf("%s: %v", args, err)
		}
		if d := cmp.Diff(kindOf(fromJSON), kindOf(fromYAML)); d != "" || strings.HasPrefix(text, "{") {
			t.Errorf("%s: %s\n%s", args, d, text)
		}
	}
	if out := w.must("sandbox", "ls", "-m", "build=007", "-o", "yaml"); !strings.Contains(out, `build: "007"`) || !strings.Contains(out, `debug: "true"`) {
		t.Error(out)
	}
}

// kindOf reduces a value to its field names and types, because times and loads differ between calls.
func kindOf(v any) any {
	switch v := v.(type) {
	case map[string]any:
		out := make(map[string]any, len(v))
		for k, e := range v {
			out[k] = kindOf(e)
		}
		return out
	case []any:
		out := make([]any, 0, len(v))
		for _, e := range v {
			out = append(out, kindOf(e))
		}
		return out
	}
	return fmt.Sprintf("%T", v)
}

// keysOf checks the keys of a JSON value, but not of maps that users fill.
func keysOf(t *testing.T, what string, v any) {
	t.Helper()
	switch v := v.(type) {
	case []any:
		for _, e := range v {
			keysOf(t, what, e)
		}
	case map[string]any:
		for k, e := range v {
			if strings.Trim(k, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" {
				t.Errorf("%s: key %q is not in snake_case", what, k)
			}
			if e == nil {
				t.Errorf("%s: %s is null", what, k)
			}
			if k == "labels" {
				continue
			}
			keysOf(t, what, e)
		}
	}
}

func TestComplete(t *testing.T) {
	w := newWorld(t)
	keys, err := w.cluster.Records.Keys(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{
		"sandbox show ":        w.id + "\tbase -",
		"sandbox kill a ":      w.id + "\tbase -",
		"sandbox cp ":          w.id + ":\tbase -",
		"template rm ba":       "base\tready",
		"sandbox create -t ":   "base\tready",
		"key revoke ":          keys[0].ID + "\t",
		"sandbox show x ":      ":4\n",
		"sandbox cp ./":        ":0\n",
		"status --output ":     "json",
		"sandbox timeout odd":  ":4\n",
		"sandbox timeout id 3": ":4\n",
	} {
		if out := w.must(append([]string{"__complete"}, strings.Split(args, " ")...)...); !strings.Contains(out, want) {
			t.Errorf("%q: %q, want %q", args, out, want)
		}
	}
}

func TestPurgeWithoutData(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	w := newWorld(t)
	if r := w.do("down", "--purge", "--data-dir", filepath.Join(t.TempDir(), "none")); r.code != 0 || !strings.HasPrefix(r.err, "nothing to remove: ") {
		t.Errorf("%+v", r)
	}
}

// TestLocalExitCodes covers errors that do not come from the API, such as a failed join.
func TestLocalExitCodes(t *testing.T) {
	for err, want := range map[error]int{
		errdefs.Conflictf("joined already"): exitConflict, errdefs.Deniedf("token"): exitDenied, errdefs.Unavailablef("server"): exitUnavailable,
		errdefs.Invalidf("bad"): exitFailure,
	} {
		if got := exitCode(fmt.Errorf("join: %w", err)); got != want {
			t.Errorf("%v: %d, want %d", err, got, want)
		}
	}
	if r := newWorld(t).do("--version"); r.code != exitOK || !strings.Contains(r.out, version) {
		t.Errorf("--version: %+v", r)
	}
}
