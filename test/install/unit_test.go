//go:build emulated

package install_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// vmTimeout is the timeout for the VM, which takes a few minutes on an idle host.
const vmTimeout = 15 * time.Minute

// TestThePackageOnACleanMachine boots a minimal Debian system with the package, and lets systemd start its unit. The VM then runs
// testdata/proof.
func TestThePackageOnACleanMachine(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.New(t)
	m.Paced = true
	root := cleanSystem(t, m)
	emulator.Output(t, root, "cp", packageFile(t, "*_amd64.deb"), filepath.Join(root, "cloister.deb"))
	emulator.Output(t, root, "chroot", root, "dpkg", "--install", "/cloister.deb")
	for name, content := range map[string]string{
		"etc/cloister.yaml": "base-sources: dir:/opt/base\npool-min: 0\npool-max: 0\nsandbox-memory: 256MiB\n",
		// Nothing else starts, and nothing waits for a network.
		"etc/systemd/system/proof.service": "[Unit]\nWants=cloister.service\nAfter=cloister.service\n" +
			"[Service]\nType=oneshot\nExecStart=/proof\nStandardOutput=file:/dev/ttyS1\nStandardError=inherit\n",
		"etc/systemd/system/proof.target": "[Unit]\nRequires=basic.target\nAfter=basic.target\nWants=proof.service end.service\n",
		"etc/systemd/system/end.service": "[Unit]\nAfter=proof.service\n[Service]\nType=oneshot\nStandardOutput=file:/dev/ttyS1\n" +
			"ExecStart=-journalctl --no-pager --unit=cloister --lines=60\nExecStart=systemctl --force --force poweroff\n",
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	emulator.Output(t, ".", "install", "-m", "755", "testdata/proof", filepath.Join(root, "proof"))
	emulator.Output(t, root, "ln", "-sf", "/etc/systemd/system/proof.target", filepath.Join(root, "etc/systemd/system/default.target"))
	m.MakeDisk(t, root, "8G")
	check(t, m, m.Boot(t, vmTimeout))
}

// check checks that the VM powered off cleanly and that its script printed "proved".
func check(t *testing.T, m *emulator.Machine, ended error) {
	t.Helper()
	said, err := os.ReadFile(m.File("results"))
	if err != nil || ended != nil || !strings.Contains(strings.ReplaceAll(string(said), "\r", ""), "\nproved\n") {
		console, _ := os.ReadFile(m.File("console")) // may be missing
		t.Errorf("%v, %v; VM output:\n%s\nconsole:\n%s", ended, err, said, console[max(0, len(console)-6000):])
	}
}

// cleanSystem creates a minimal Debian system with systemd, the kernel modules and the named packages. It has a root file system for
// sandboxes in /opt/base.
func cleanSystem(t *testing.T, m *emulator.Machine, packages ...string) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	debs, root := emulator.MakeDir(t, filepath.Join(cache, "cloister", "debs")), m.File("root")
	emulator.Output(t, ".", "debootstrap", "--variant=minbase", "--cache-dir="+debs,
		"--include="+strings.Join(append(packages, "systemd-sysv", "kmod", "ca-certificates", "busybox-static"), ","), "bookworm", root)
	emulator.Output(t, root, "cp", "-r", m.Modules(), filepath.Join(root, "lib"))
	for _, version := range entries(t, m.Modules()) {
		emulator.Output(t, root, "chroot", root, "depmod", version)
	}
	base := emulator.MakeDir(t, filepath.Join(root, "opt", "base", "bin"))
	emulator.Output(t, root, "cp", filepath.Join(root, "bin", "busybox"), base)
	for name := range strings.FieldsSeq("sh echo cat id ls sleep uname") {
		emulator.Output(t, base, "ln", "-s", "busybox", name)
	}
	etc := emulator.MakeDir(t, filepath.Join(root, "opt", "base", "etc"))
	if err := os.WriteFile(filepath.Join(etc, "passwd"), []byte("root:x:0:0::/root:/bin/sh\nuser:x:1000:1000::/home/user:/bin/sh\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return root
}

func entries(t *testing.T, dir string) []string {
	t.Helper()
	found, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range found {
		names = append(names, e.Name())
	}
	return names
}
