//go:build emulated

package install_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestInstallUnderSystemd boots a minimal Debian system with the binary, and runs `cloister install` there. See testdata/installed.
func TestInstallUnderSystemd(t *testing.T) {
	runUnderSystemd(t, "testdata/installed", "nfs-common", "nfs-ganesha", "nfs-ganesha-vfs", "dbus", "netbase")
}

// TestBurstUnderSystemd saturates a host with cgroup v2, and kills its daemon meanwhile. See testdata/burst.
func TestBurstUnderSystemd(t *testing.T) { runUnderSystemd(t, "testdata/burst", "dbus") }

func runUnderSystemd(t *testing.T, script string, packages ...string) {
	t.Helper()
	harness.NeedRoot(t)
	m := emulator.New(t)
	m.Paced = true
	root := cleanSystem(t, m, packages...)
	for name, content := range map[string]string{
		"opt/settings.yaml":                "base-sources: dir:/opt/base\npool-min: 0\npool-max: 0\nsandbox-memory: 256MiB\n",
		"etc/systemd/system/proof.service": "[Service]\nType=oneshot\nExecStart=/proof\nStandardOutput=file:/dev/ttyS1\nStandardError=inherit\n",
		"etc/systemd/system/proof.target":  "[Unit]\nRequires=basic.target\nAfter=basic.target\nWants=proof.service end.service\n",
		"etc/systemd/system/end.service": "[Unit]\nAfter=proof.service\n[Service]\nType=oneshot\nStandardOutput=file:/dev/ttyS1\n" +
			"ExecStart=-journalctl --no-pager --unit=cloister --lines=60\nExecStart=systemctl --force --force poweroff\n",
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	emulator.Output(t, ".", "install", "-m", "755", harness.Binary(t), filepath.Join(root, "opt", "cloister"))
	emulator.Output(t, ".", "install", "-m", "755", script, filepath.Join(root, "proof"))
	emulator.Output(t, root, "ln", "-sf", "/etc/systemd/system/proof.target", filepath.Join(root, "etc/systemd/system/default.target"))
	m.MakeDisk(t, root, "8G")
	check(t, m, m.Boot(t, 2*vmTimeout)) // a script may install four times
}
