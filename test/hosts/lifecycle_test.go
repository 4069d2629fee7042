// Package hosts_test tests the real binary on the local host and in simulated clusters, including crashes and cleanup.
package hosts_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

func create(t *testing.T, d *harness.Daemon) client.Sandbox {
	t.Helper()
	s, err := d.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 900})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func run(t *testing.T, d *harness.Daemon, id, command string) string {
	t.Helper()
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	defer time.AfterFunc(hangTimeout, func() { cancel(errors.New(describeHang(d.DataDir(), id))) }).Stop()
	out, code := d.CLI(ctx, "sandbox", "exec", id, command)
	if ctx.Err() != nil {
		t.Fatalf("%s did not finish: %v", command, context.Cause(ctx))
	}
	if code != 0 {
		t.Fatalf("%s: exit code %d, output %q", command, code, out)
	}
	return strings.TrimSpace(out)
}

// TestRestartKeepsSandboxes stops the daemon, both gracefully and by force. Sandboxes must keep running, and those that died in the
// meantime must be reported.
func TestRestartKeepsSandboxes(t *testing.T) {
	d := harness.Start(t, harness.Debian)
	kept, dies := create(t, d), create(t, d)
	run(t, d, kept.ID, "head -c 300000000 /dev/urandom > blob; md5sum blob > sum; nohup sleep 3600 >/dev/null 2>&1 & echo $! > pid")

	for _, sig := range []os.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		d.Signal(sig)
		d.Up()
		run(t, d, kept.ID, "md5sum -c sum && kill -0 $(cat pid)")
	}

	d.Signal(syscall.SIGKILL)
	for _, pid := range sentries(t, d.DataDir(), dies.ID) {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	d.Up()
	run(t, d, kept.ID, "md5sum -c sum")
	got, err := d.Client().GetSandbox(t.Context(), dies.ID)
	if err != nil {
		t.Fatal(err)
	}
	if got.State != "lost" || got.Reason == "" || got.EndedAt.IsZero() {
		t.Errorf("a sandbox that died while the daemon was down is %s, reason %q, ended %s; want lost with reason and time", got.State, got.Reason, got.EndedAt)
	}
	events, err := d.Client().ListEvents(t.Context(), client.ListEventsOptions{SandboxID: dies.ID, Type: "lost", Limit: 10})
	if err != nil || len(events) != 1 {
		t.Errorf("events of the lost sandbox: %v, %v; want one", events, err)
	}
}

func TestSecondUpFails(t *testing.T) {
	d := harness.Start(t)
	cmd := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"up"}, d.Flags...)...)
	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Fatal("a second daemon started on the same data directory")
	}
	if !strings.Contains(string(out), "process "+strconv.Itoa(d.PID())) {
		t.Errorf("the error does not name process %d: %s", d.PID(), out)
	}
}

// TestPurgeLeavesNothing checks that a purge deletes all of the daemon's resources on the host, and no others.
func TestPurgeLeavesNothing(t *testing.T) {
	d := harness.Start(t, "--pool-min", "4", "--pool-max", "32") // the product's defaults
	for range 3 {
		create(t, d)
	}
	node := nodeOf(t, d)
	if len(daemonResources(t, d, node)) == 0 {
		t.Fatal("found no resources of the running daemon, so the test cannot detect leftovers")
	}
	before := unrelatedResources(t, node)
	d.Signal(syscall.SIGKILL)
	out, code := d.CLI(t.Context(), append([]string{"down", "--purge"}, d.Flags...)...)
	if code != 0 {
		t.Fatalf("down --purge: exit code %d: %s", code, out)
	}
	if left := daemonResources(t, d, node); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
	if diff := cmp.Diff(before, unrelatedResources(t, node)); diff != "" {
		t.Errorf("unrelated host resources changed (-before +after):\n%s", diff)
	}
	if _, err := os.Stat(d.DataDir()); !os.IsNotExist(err) {
		t.Errorf("data directory: %v; want it gone", err)
	}
}

// TestPurgeAfterLossOfData empties the data directory under a running sandbox.
func TestPurgeAfterLossOfData(t *testing.T) {
	d := harness.Start(t)
	create(t, d)
	node := nodeOf(t, d)
	d.Signal(syscall.SIGTERM)
	_ = os.RemoveAll(d.DataDir()) // a mount point stays
	cli := expectCLI(t, d.DataDir())
	cli(1, "down --purge", "up --detach", d.Flags...)
	_ = os.RemoveAll(d.DataDir())
	cli(0, "removed", "down --purge --yes", d.Flags...)
	if left := daemonResources(t, d, node); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestDetach starts the daemon in the background, checks its status and stops it.
func TestDetach(t *testing.T) {
	d := harness.New(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	out, code := d.CLI(ctx, append([]string{"up", "--detach"}, d.Flags...)...)
	if code != 0 || !strings.Contains(out, `eval "$(`) {
		t.Fatalf("up --detach: exit code %d: %s", code, out)
	}
	if out, code := d.CLI(ctx, append([]string{"up", "--detach"}, d.Flags...)...); code != 6 {
		t.Errorf("up while the daemon runs: exit code %d: %s", code, out)
	}
	if out, code := d.CLI(ctx, append([]string{"up", "--detach", "--replace"}, d.Flags...)...); code != 0 {
		t.Errorf("up --replace: exit code %d: %s", code, out)
	}
	var st client.Status
	out, code = d.CLI(ctx, "status", "-o", "json")
	if err := json.Unmarshal([]byte(out), &st); err != nil || code != 0 || !st.Ready {
		t.Errorf("status: exit code %d, %v: %s", code, err, out)
	}
	if out, code = d.CLI(ctx, append([]string{"down"}, d.Flags...)...); code != 0 {
		t.Fatalf("down: exit code %d: %s", code, out)
	}
	if _, code = d.CLI(ctx, "status"); code != 4 {
		t.Errorf("status after down: exit code %d", code)
	}
}

// TestInterruptedTwice sends the CLI two signals in quick succession, as timeout(1) does. Its command in the sandbox must still be
// terminated.
func TestInterruptedTwice(t *testing.T) {
	d := harness.New(t, "--pool-min", "0", "--pool-max", "0")
	d.Up()
	s := create(t, d)
	const left = `for p in /proc/[0-9]*; do c=$(cat $p/cmdline 2>/dev/null | head -c 5); [ "$c" = sleep ] && echo left; done; true`
	for range 5 {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), "--data-dir", d.DataDir(), "sandbox", "exec", s.ID, "echo up; sleep 300")
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
				t.Error(err)
			}
			pause(t.Context(), time.Millisecond) // simultaneous signals would be merged
		}
		_ = cmd.Wait() // it exits because of the signal
		if got := run(t, d, s.ID, left); got != "" {
			t.Fatalf("after two signals: %s", got)
		}
	}
}

// sentries returns the PIDs of a sandbox's sentry. With an empty ID, it returns those of all sandboxes in the data directory.
func sentries(t *testing.T, dataDir, id string) []int {
	t.Helper()
	names, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	var pids []int
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil || !strings.HasPrefix(filepath.Base(strings.SplitN(string(text), "\x00", 2)[0]), "runsc") {
			continue
		}
		if strings.Contains(string(text), dataDir) && strings.Contains(string(text), id) {
			pid, err := strconv.Atoi(strings.Split(name, "/")[2])
			if err != nil {
				t.Fatal(err)
			}
			pids = append(pids, pid)
		}
	}
	return pids
}
