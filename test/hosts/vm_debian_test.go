//go:build emulated

package hosts_test

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestDebianImage builds an image from Debian packages and boots a VM from it. It logs in and checks that the first-boot settings were
// applied.
func TestDebianImage(t *testing.T) {
	const patience = 15 * time.Minute // for an emulated CPU on a busy host
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	home := t.TempDir()
	key := filepath.Join(home, "key")
	emulator.Output(t, home, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
	run := func(args ...string) string {
		t.Helper()
		begin := time.Now()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("%s: exit code %d, %s\n%s", strings.Join(args, " "), code, out, d.Log())
		}
		t.Logf("%s took %v", strings.Join(args[:2], " "), time.Since(begin).Round(time.Millisecond))
		return strings.TrimSpace(out)
	}
	inside := func(script string) (string, int) {
		return d.CLI(t.Context(), "vm", "ssh", "-u", "ada", "-i", key, "--ssh-option", "UserKnownHostsFile="+filepath.Join(home, "known"), "web", script)
	}
	run("image", "build")
	t.Log(run("image", "ls"))
	begin := time.Now()
	run("vm", "create", "web", "--image", "debian", "--cpus", "2", "--memory", "512MiB", "--disk", "6GiB", "--user", "ada", "--ssh-key", key+".pub")
	eventually(t, patience, func() error {
		if out, code := inside("true"); code != 0 {
			return errors.New(out)
		}
		return nil
	})
	t.Logf("SSH after %v", time.Since(begin).Round(time.Second))
	for _, test := range []struct{ script, want string }{
		{"cloud-init status --wait --long; systemctl --failed --no-legend; echo done", "done"},
		{"cloud-init status", "status: done"},
		{"hostname", "web"},
		{"command -v vi && command -v man", "/man"},
		{"systemctl show -P JobRunningTimeoutUSec dev-ttyS0.device", "infinity"},
		{"sudo id -u", "0"},
		{"ip -4 -o addr show scope global | grep -c 10.0.2.15/24", "1"},
		{"pgrep -c dhclient; networkctl status --no-pager | grep -ci dhcp", "0"},
		{"[ $(df --output=size -B1M / | tail -1) -gt 5000 ] && echo grown", "grown"},
		{"systemctl --failed --no-legend | wc -l", "0"},
		{"resolvectl dns | grep -c 10.0.2.3", "1"},
		{"systemctl is-active cloister-agent", "active"}, // the image's own unit, which exists before cloud-init runs
		{"systemctl show -P FragmentPath cloister-agent", "/etc/systemd/system/"},
	} {
		out, _ := inside(test.script)
		t.Logf("%s: %s", test.script, strings.TrimSpace(out))
		if !strings.Contains(out, test.want) {
			t.Errorf("%s: %q; want %q", test.script, out, test.want)
		}
	}
	if out := run("vm", "exec", "web", "id -un; sudo id -un"); out != "ada\nroot" {
		t.Errorf("exec through the guest agent: %q; want the created user, with sudo access", out)
	}
	const identity = "cat /etc/machine-id; cut -d' ' -f2 /etc/ssh/ssh_host_ed25519_key.pub; ls /var/lib/cloud/instances; sudo grep ^ada: /etc/shadow"
	before := run("vm", "exec", "web", identity)
	run("vm", "password", "web")
	source := run("vm", "exec", "web", identity)
	if source == before {
		t.Error("the password has not changed")
	}
	run("vm", "stop", "web")
	eventually(t, patience, func() error { return vmIs(t, d.Client(), "web", "stopped") })
	if v, err := d.Client().GetVM(t.Context(), "web"); err != nil || v.Reason != "it was turned off" {
		t.Errorf("%+v, %v; want the guest to have powered off", v, err)
	}
	run("image", "add", "course", "--from-vm", "web")
	run("vm", "create", "copy", "--image", "course", "--memory", "512MiB", "--user", "ada")
	eventually(t, patience, func() error {
		if out, code := d.CLI(t.Context(), "vm", "wait", "copy"); code != 0 {
			return errors.New(out)
		}
		return nil
	})
	copied := run("vm", "exec", "copy", "cloud-init status --wait >/dev/null; "+identity)
	for line := range strings.FieldsSeq(source) {
		if strings.Contains(copied, line) {
			t.Errorf("a VM from the saved image has %q of its source", line)
		}
	}
}
