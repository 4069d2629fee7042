package hosts_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/test/harness"
)

// openCommand starts a command through a host's proxy, as an SDK does. wait reports whether its stream lasts until the command exits,
// which happens once the file /tmp/stop exists.
func openCommand(t *testing.T, m *harness.Machine, token, id string) (wait func() (exited bool)) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	t.Cleanup(cancel)
	ctx, call := connect.NewClientContext(ctx)
	call.RequestHeader().Set("E2b-Sandbox-Id", id)
	call.RequestHeader().Set("X-Access-Token", token)
	h := m.HTTP()
	stream, err := processconnect.NewProcessClient(h, "http://127.0.0.1:3002").Start(ctx, &process.StartRequest{
		Process: &process.ProcessConfig{Cmd: "/bin/sh", Args: []string{"-c", "until [ -e /tmp/stop ]; do sleep 0.5; done"}},
	})
	if err != nil || !stream.Receive() {
		t.Fatalf("the command did not start: %v", errors.Join(err, stream.Err()))
	}
	return func() (exited bool) {
		t.Helper()
		for stream.Receive() {
			exited = exited || stream.Msg().GetEvent().GetEnd() != nil
		}
		if _ = stream.Close(); ctx.Err() != nil {
			t.Fatalf("the stream of sandbox %s does not end", id)
		}
		h.CloseIdleConnections()
		return exited
	}
}

func reloadOn(t *testing.T, m *harness.Machine, code int, want ...string) {
	t.Helper()
	out, got := m.Run(t.Context(), "sh", "-c", `"$0" reload --data-dir "$1" 2>&1`, harness.Binary(t), m.DataDir())
	hasAll(t, out, got, code, want...)
}

func awaitExit(t *testing.T, pid int) {
	t.Helper()
	harness.Eventually(t, func(context.Context) error {
		if _, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)); err == nil {
			return fmt.Errorf("process %d still runs", pid)
		}
		return nil
	})
}

// TestReload reloads a single host with open streams: with and without success, and before each event that must end a stream.
func TestReload(t *testing.T) {
	settings := filepath.Join(t.TempDir(), "settings.yaml")
	move := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	write := func(path, text string) {
		_ = os.WriteFile(path+".new", []byte(text), 0o700) // otherwise the move fails
		move(path+".new", path)
	}
	write(settings, "log-level: info")
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: []string{"--config", settings}})
	host, admin := c.Server, c.AdminKey()
	reloadOn(t, host, 6, "runs in the foreground")
	installed, first := host.Detach(), daemonPID(host)
	sandbox := func() string { return strings.TrimSpace(mustRun(t, host, "sandbox", "create", "--timeout", "15m")) }
	open := func(key, id string) func() bool { return openCommand(t, host, accessTokenFor(t, host, key, id), id) }
	kept, other := sandbox(), sandbox()
	finishOwn, lasting := countWithOwnClients(t, host, kept), open(admin, kept)
	finishSDK := printNumberedLines(t, c, "", 1, 3) // HTTP/2 over TLS
	stopCreates := createUntil(t, host.Client())

	write(settings, "pool-mni: 1")
	reloadOn(t, host, 1, "pool-mni")
	write(settings, "log-level: info")
	crashes, _ := harness.Variant(t, host.Dir, "b", harness.NodeCrashes())
	move(installed, installed+".good")
	write(installed, "#!/bin/sh\nexit 1\n")
	reloadOn(t, host, 1, "exited during its start")
	move(crashes, installed)
	reloadOn(t, host, 1, "create scratc")
	move(installed+".good", installed)
	if daemonPID(host) != first {
		t.Fatal("a failed reload has replaced the daemon")
	}
	if out := mustRun(t, host, "status"); strings.Contains(out, "finishing") {
		t.Errorf("the serving process is listed as finishing:\n%s", out)
	}
	log := filepath.Join(host.DataDir(), "cloister.log")
	move(log, log+".1")

	key, err := c.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "leaked", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		key      string
		commands [][]string
	}{
		{key.Secret, [][]string{{"key", "revoke", key.ID}}},
		{admin, [][]string{{"sandbox", "pause", other}, {"sandbox", "resume", other}}},
		{admin, [][]string{{"sandbox", "kill", other}}},
	} {
		wait := open(tc.key, other)
		reloadOn(t, host, 0, "reloaded")
		for _, args := range tc.commands {
			mustRun(t, host, args...)
		}
		if wait() {
			t.Errorf("the command has exited after %v", tc.commands)
		}
	}
	stopCreates()
	if info, err := os.Stat(log); err != nil || info.Size() == 0 {
		t.Errorf("the reloads have not reopened the log: %v", err)
	}
	if out := mustRun(t, host, "status"); strings.Count(out, fmt.Sprintf("process %d,", first)) != 1 {
		t.Errorf("process %d is not listed once as finishing:\n%s", first, out)
	}
	hasAll(t, mustRun(t, host, "status", "-o", "json"), 0, 0, fmt.Sprintf(`"pid": %d,`, first))
	out, code := host.Run(t.Context(), "sh", "-c", `"$0" down --wait-commands 1s --data-dir "$1" 2>&1`, harness.Binary(t), host.DataDir())
	hasAll(t, out, code, 6, "open SDK commands", "keeps running")
	finishSDK()
	finishOwn()
	if mustRun(t, host, "sandbox", "exec", kept, ">/tmp/stop"); !lasting() {
		t.Error("a command has not outlasted the reloads")
	}

	mustRun(t, host, "sandbox", "exec", kept, "rm /tmp/stop")
	endsWith := func(event func()) {
		t.Helper()
		wait, pid := open(admin, kept), daemonPID(host)
		reloadOn(t, host, 0)
		event()
		wait()
		awaitExit(t, pid)
	}
	old := daemonPID(host)
	endsWith(func() { _ = syscall.Kill(old, syscall.SIGTERM) })
	write(settings, "reload-grace: 1s")
	endsWith(func() { mustRun(t, host, "down") })
	awaitExit(t, first)
	mustRun(t, host, "resume")
	endsWith(func() {}) // its grace expires
}

// TestReloadInACluster reloads a standby, the leader and a joined proxy. Each has a command open, and the servers have a waiting create.
func TestReloadInACluster(t *testing.T) {
	c := threeServers(t, harness.Shape{Proxies: 1, ServersInMemory: true})
	for _, m := range slices.Concat(c.Servers[:2], c.Proxies) {
		m.Detach()
		c.Leader(c.Servers...)
	}
	leader, standby := c.Servers[0], c.Servers[1]
	if c.Server != leader {
		mustRun(t, leader, "server", "step-down", "--to", leader.Name)
		c.Leader(c.Servers...)
	}
	mustRun(t, leader, "project", "quota", "default", "--sandboxes", "1")
	id := pinnedSandbox(t, c, "default", leader).ID
	var waits []func() bool
	for _, m := range []*harness.Machine{standby, leader, c.Proxies[0]} {
		waits = append(waits, openCommand(t, m, accessTokenFor(t, leader, c.AdminKey(), id), id))
	}
	created := waitingCreates(t, leader, standby)
	for _, m := range []*harness.Machine{standby, leader, c.Proxies[0]} {
		reloadOn(t, m, 0, "reloaded")
		c.Leader(c.Servers...)
	}
	mustRun(t, leader, "sandbox", "exec", id, ">/tmp/stop")
	for i, wait := range waits {
		if !wait() {
			t.Errorf("command %d has not outlasted the reloads", i)
		}
	}
	created()
}

// TestReloadAwaitsBuilds reloads during a step of a build that cannot start again, because it has a secret.
func TestReloadAwaitsBuilds(t *testing.T) {
	t.Parallel()
	c, dir := harness.NewCluster(t, harness.Shape{AllInOne: true}), t.TempDir()
	host := c.Server
	host.Detach()
	const dockerfile = "FROM scratch\nRUN echo step-$((1+1)) && sleep 4\n"
	if err := os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte(dockerfile), 0o600); err != nil {
		t.Fatal(err)
	}
	_, out := host.Pipe(t.Context(), "sh", "-c", `"$0" template build "$2" --name slow --from-template base --secret id=token,src="$2/Dockerfile" --data-dir "$1" 2>&1; echo "status $?"`,
		harness.Binary(t), host.DataDir(), dir)
	var log strings.Builder
	for lines := bufio.NewScanner(out); !strings.Contains(log.String(), "\nstatus ") && lines.Scan(); {
		if log.WriteString("\n" + lines.Text()); strings.HasSuffix(lines.Text(), "step-2") {
			reloadOn(t, host, 0, "reloaded")
		}
	}
	if strings.Count(log.String(), "step-2") != 1 || !strings.HasSuffix(log.String(), "status 0") {
		t.Errorf("want one run of the step, and a success:%s", &log)
	}
}
