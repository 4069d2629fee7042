package hosts_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/guest/pty"
	"github.com/cloister-dev/cloister/test/harness"
)

// printNumberedLines starts commands with the E2B SDK, through a proxy. finish ends them and checks their output and exit codes.
func printNumberedLines(t *testing.T, c *harness.Cluster, proxyURL string, sandboxes, commands int) (finish func()) {
	t.Helper()
	dir, e2e := filepath.Join(c.Server.Dir, "lines"), filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, e2e)
	script := fmt.Sprintf(`mkdir %s; eval "$(%s env --data-dir %s)"; cd %s; E2B_SANDBOX_URL=%s exec node_modules/.bin/node testdata/numbered-lines.mjs %[1]s %[6]d %d 2>&1`,
		dir, harness.Binary(t), c.Server.DataDir(), e2e, proxyURL, sandboxes, commands)
	var sdk sync.WaitGroup
	t.Cleanup(sdk.Wait)
	sdk.Go(func() {
		out, code := c.Server.Run(t.Context(), "sh", "-c", script)
		if t.Log(out); code != 0 {
			t.Errorf("the SDK program exited with code %d", code)
		}
	})
	c.Wait("the commands", func(context.Context) bool {
		_, err := os.Stat(filepath.Join(dir, "started"))
		return err == nil || t.Failed()
	})
	return func() {
		if err := os.WriteFile(filepath.Join(dir, "stop"), nil, 0o600); err != nil {
			t.Error(err)
		}
		sdk.Wait()
	}
}

// countingScript prints numbered lines until the file stop exists.
const countingScript = `n=0; until [ -e stop ]; do echo $((++n)); sleep 0.1; done; echo "last $n"; exit 7`

func wantCounted(t *testing.T, who, out string, code int) {
	t.Helper()
	var want strings.Builder
	n := strings.Count(out, "\n") - 1
	for i := range n {
		fmt.Fprintln(&want, i+1)
	}
	if fmt.Fprintln(&want, "last", n); out != want.String() || code != 7 {
		t.Errorf("%s: exit code %d after %q", who, code, out)
	}
}

// countWithOwnClients runs countingScript with the CLI and in a terminal of the Go client. finish ends and checks both.
func countWithOwnClients(t *testing.T, m *harness.Machine, id string) (finish func()) {
	t.Helper()
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	clients.Go(func() {
		out, code := m.CLI(t.Context(), "sandbox", "exec", id, ">started; "+countingScript)
		wantCounted(t, "CLI", out, code)
	})
	term, err := m.Client().OpenTerminal(t.Context(), id, 0, client.TerminalSize{})
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(term, `exec bash -c 'printf "\1"; `+countingScript+"'\n")
	screen := bufio.NewReader(term)
	if _, err := screen.ReadString(1); err != nil {
		t.Fatal(err)
	}
	clients.Go(func() {
		out, err := io.ReadAll(screen)
		if exit, ok := errors.AsType[*client.TerminalExitError](err); ok {
			wantCounted(t, "terminal", strings.ReplaceAll(string(out), "\r", ""), exit.Code)
		} else {
			t.Errorf("terminal: %v", err)
		}
	})
	mustRun(t, m, "sandbox", "exec", id, "until [ -e started ]; do sleep 0.05; done")
	return func() {
		mustRun(t, m, "sandbox", "exec", id, ">stop")
		clients.Wait()
	}
}

// TestCommandsSurviveMaintenance runs fifty SDK commands while their nodes are restarted, drained, cut off and upgraded.
func TestCommandsSurviveMaintenance(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Hidden: 1, Flags: []string{"--node-down-after", "1m"}}) // a busy host restarts slowly
	one, two := c.Nodes[0], c.Nodes[1]
	mustRun(t, c.Server, "volume", "create", "data") // its sandbox is paused for a move
	finishOwn := countWithOwnClients(t, c.Server, strings.TrimSpace(mustRun(t, c.Server, "sandbox", "create", "--timeout", "15m", "--volume", "data:/data")))
	finishSDK := printNumberedLines(t, c, "http://127.0.0.1:3002", 10, 50)
	next, _ := harness.Variant(t, t.TempDir(), "c")
	for _, pair := range [][2]*harness.Machine{{one, two}, {two, one}} {
		empty, full := pair[0], pair[1]
		mustRun(t, c.Server, "node", "drain", empty.Name, "--all")
		mustRun(t, c.Server, "node", "uncordon", empty.Name)
		for _, fault := range []func(){
			func() { full.Signal(syscall.SIGKILL); full.Again() },
			func() { full.Signal(syscall.SIGTERM); full.Use(next); full.Again() },
			func() { c.Lab.Isolate(full); <-time.After(12 * time.Second); c.Lab.Heal() }, // longer than the keepalives allow
		} {
			fault()
			since := time.Now()
			c.Wait("a heartbeat", func(ctx context.Context) bool {
				n, err := c.Node(ctx, full)
				return err == nil && n.State == "ready" && n.LastSeenAt.After(since)
			})
		}
	}
	finishSDK()
	finishOwn()
}

// TestCommandsOnOneHost restarts the daemon that contains the proxy.
func TestCommandsOnOneHost(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{AllInOne: true})
	host := c.Server
	id := strings.TrimSpace(mustRun(t, host, "sandbox", "create"))
	finishOwn := countWithOwnClients(t, host, id)
	host.Signal(syscall.SIGKILL)
	host.Again()
	host.Detach()

	finishSDK := printNumberedLines(t, c, "http://127.0.0.1:3002", 1, 3)
	next, version := harness.Variant(t, t.TempDir(), "c")
	out, code := upgradeOn(t, host, "--to", next, "--wait-commands", "1s")
	hasAll(t, out, code, 6, "its proxy has", "waiting up to 1s for", "open SDK commands", "keeps running")
	out, code = host.Run(t.Context(), "sh", "-c", `"$0" down --wait-commands 1s --data-dir "$1" 2>&1`, harness.Binary(t), host.DataDir())
	hasAll(t, out, code, 6, "open SDK commands", "keeps running")
	finishSDK()
	out, code = upgradeOn(t, host, "--to", next, "--wait-commands", "1m")
	hasAll(t, out, code, 0, "healthy with "+version)
	finishOwn()
}

// startCLI starts a CLI command whose output the test reads.
func startCLI(t *testing.T, d *harness.Daemon, args ...string) (*exec.Cmd, *bufio.Reader) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, harness.Binary(t), append([]string{"--data-dir", d.DataDir()}, args...)...)
	out, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	return cmd, bufio.NewReader(out)
}

func TestCommandsEnd(t *testing.T) {
	t.Parallel()
	d := harness.Start(t, "--base-sources", "dir:"+harness.TinyTree(t, "nohup"))
	cli := func(args ...string) string {
		out, code := d.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("%v: %s", args, out)
		}
		return strings.TrimSpace(out)
	}
	id := create(t, d).ID
	closeShell(t, d, id)
	for _, end := range []func(){
		func() { cli("sandbox", "pause", id); cli("sandbox", "resume", id) },
		func() { cli("sandbox", "rollback", id, cli("sandbox", "snapshot", id)) },
		func() { cli("sandbox", "kill", id) },
	} {
		cmd, out := startCLI(t, d, "sandbox", "exec", id, "echo; sleep 600")
		_, _ = out.ReadString('\n')
		end()
		said, _ := io.ReadAll(out)
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 1 || strings.Contains(string(said), "protocol error") {
			t.Errorf("%v: %s", err, said)
		}
	}
}

// closeShell closes the terminal of `sandbox shell`. Only the job that ignores SIGHUP may continue.
func closeShell(t *testing.T, d *harness.Daemon, id string) {
	t.Helper()
	master, slave, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), harness.Binary(t), "--data-dir", d.DataDir(), "sandbox", "shell", id)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = slave, slave, slave, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := errors.Join(cmd.Start(), slave.Close()); err != nil {
		t.Fatal(err)
	}
	_, _ = master.WriteString(`nohup sh -c 'echo $$ >kept; exec sleep 600' & sleep 600 & echo $$ $! >jobs; sh -c 'echo $$ >front; exec sleep 600'` + "\n")
	awaitOutput(t, d, "ready", "sandbox", "exec", id, "[ -s kept -a -s front ] && echo ready")
	_, _ = master.Close(), cmd.Wait()
	awaitOutput(t, d, "alive: kept.", "sandbox", "exec", id,
		`echo alive: $(for f in jobs front kept; do for p in $(cat $f); do [ -e /proc/$p ] && echo $f; done; done).`)
}

func TestExecReportsAFreeze(t *testing.T) {
	t.Parallel()
	d := harness.New(t, "--storage", "dir", "--reserved-disk", "512MiB", "--base-sources", "dir:"+harness.TinyTree(t), "--pool-max", "0", "--pool-min", "0")
	d.UseDisk("32G")
	d.Up()
	id := create(t, d).ID
	leaveFree(t, filepath.Join(d.DataDir(), "node"), 600<<20)
	cmd, out := startCLI(t, d, "sandbox", "exec", id, "sleep 3; head -c 200M /dev/zero >big; sleep 600")
	reason, _ := out.ReadString('\n')
	_ = cmd.Process.Signal(syscall.SIGTERM)
	rest, _ := io.ReadAll(out)
	_ = cmd.Wait()
	hasAll(t, reason+string(rest), cmd.ProcessState.ExitCode(), 143, "frozen: its node is low on disk space", "the command may continue")
}
