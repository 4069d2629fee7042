package hosts_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestSandboxInMachine runs a sandbox in a VM through the CLI. The sandbox must survive a daemon crash, and its QEMU must exit when it is
// paused or killed.
func TestSandboxInMachine(t *testing.T) {
	id := ""
	t.Cleanup(func() { // runs after the daemon's cleanup, which purges it
		if id != "" && processWith(t, id) {
			t.Errorf("the QEMU of sandbox %s runs after a purge", id)
		}
	})
	d := harness.Start(t, harness.Debian, "--pool-max", "0", "--pool-min", "0", "--kernel-dir", emulator.Package(t, "amd64", "linux-image-cloud-amd64"))
	run := func(want string, args ...string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 || !strings.Contains(out, want) {
			t.Fatalf("%s: exit code %d, %s; want %q", strings.Join(args, " "), code, out, want)
		}
		return strings.TrimSpace(out)
	}
	run("qemu-sandbox", "node", "ls")
	run("", "template", "engine", "base", "qemu")
	id = run("", "sandbox", "create", "--timeout", "1h")
	run("qemu", "sandbox", "show", id)
	run("cloud", "sandbox", "exec", id, "uname -r; echo kept > note")
	run("alive", "sandbox", "exec", "-u", "root", id, "for s in $(seq 64); do kill -$s 1; done; sleep 1; echo alive")

	d.Signal(syscall.SIGKILL)
	d.Up()
	run("kept", "sandbox", "exec", id, "cat note")
	run("", "sandbox", "pause", id)
	if processWith(t, id) {
		t.Errorf("the QEMU of sandbox %s runs while it is paused", id)
	}
	run("", "sandbox", "resume", id)
	run("kept", "sandbox", "exec", id, "cat note")
	if out, code := d.CLI(t.Context(), "sandbox", "create", "--volume", "none:/data"); code == 0 {
		t.Errorf("a sandbox in a VM was created with a volume: %s", out)
	}
	run("", "sandbox", "restart", id, "--disk", "30GiB", "--cpus", "1")
	run("kept 1 30G", "sandbox", "exec", id, "echo $(cat note; nproc; df -h --output=size / | tail -1)")
	run("", "sandbox", "kill", id)
	if processWith(t, id) {
		t.Errorf("the QEMU of sandbox %s runs after the sandbox was killed", id)
	}

	// A template's start command also runs in a VM, and that process continues in the template's sandboxes.
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte("FROM base\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, engine := range []string{"gvisor", "qemu"} { // the second build must not use the cached result of the first
		run("", "template", "build", dir, "--name", "app", "--from-template", "base", "--engine", engine,
			"--start-cmd", "echo $$ >/tmp/pid; exec sleep 9999", "--ready-cmd", "test -s /tmp/pid")
	}
	id = run("", "sandbox", "create", "--template", "app", "--timeout", "1h")
	run("cloud-amd64 sleep "+id, "sandbox", "exec", id, "echo $(uname -r) $(cat /proc/$(cat /tmp/pid)/comm) $(hostname)")
}
