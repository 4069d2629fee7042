//go:build emulated

package kvm_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

const vmTimeout = 25 * time.Minute

// TestNested runs the tests with the build tag kvm in an emulated host.
func TestNested(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.NewOf(t, "amd64", "kvm_amd", "tun")
	m.Paced = true // the node gives its probe guest only five seconds
	root := emulator.LinkedSystem(t, "qemu-system-x86", "qemu-utils", "e2fsprogs", "util-linux", "coreutils", "dash")
	for _, dir := range []string{"dev", "proc", "sys", "run", "tmp", "guest"} {
		emulator.MakeDir(t, filepath.Join(root, dir))
	}
	emulator.Output(t, root, "cp", "-a", filepath.Join(m.Modules(), "..", "..", "boot"), ".")
	emulator.Output(t, root, "cp", "-a", m.Modules(), "lib/")
	for file, source := range map[string]string{"first": "qemu/testdata/first", "guest": "gvisor/testdata/guest"} {
		emulator.Output(t, harness.Root(), "go", "build", "-ldflags=-s -w", "-o", filepath.Join(root, "guest", file), "./internal/engine/"+source)
	}
	emulator.Output(t, harness.Root(), "go", "test", "-c", "-tags=kvm", "-ldflags=-s -w", "-o", filepath.Join(root, "bin")+"/", "./internal/node/vmm", "./internal/engine/qemu")
	// As on Debian, only root and the group kvm may open the device.
	const script = `export PATH=/usr/bin:/usr/sbin
chown 0:993 /dev/kvm && chmod 660 /dev/kvm && vmm.test -test.v -test.run=^TestKVM && qemu.test -test.v -test.run=^TestKVM
`
	for name, text := range map[string]string{"script": script, "suite": "kvm /bin/dash /script\n"} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	runSuite(t, m, root, 2)
}

// runSuite boots the VM, and expects TestKVM to pass in a number of packages.
func runSuite(t *testing.T, m *emulator.Machine, root string, packages int) {
	t.Helper()
	m.MakeDisk(t, root, "2G")
	ended := m.Boot(t, vmTimeout)
	said, err := os.ReadFile(m.File("results"))
	t.Logf("%s", said)
	if ended != nil || err != nil || strings.Count(string(said), "--- PASS: TestKVM ") != packages || !strings.Contains(string(said), "== kvm: status 0\n") {
		console, _ := os.ReadFile(m.File("console")) // may be missing
		t.Errorf("%v, %v; console:\n%s", ended, err, console)
	}
}

// TestGVisorPlatform runs the engine suite on gVisor's KVM platform in an emulated host.
func TestGVisorPlatform(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.NewOf(t, "amd64", "kvm_amd", "veth")
	m.Paced, m.NoXSAVE = true, true
	root := m.File("root")
	for _, dir := range []string{"dev", "proc", "sys", "run", "etc", "bin", "tmp"} {
		emulator.MakeDir(t, filepath.Join(root, dir))
	}
	bin := filepath.Join(root, "bin") + "/"
	emulator.Output(t, harness.Root(), "go", "build", "-ldflags=-s -w", "-o", bin, "./internal/engine/gvisor/testdata/guest")
	emulator.Output(t, harness.Root(), "go", "test", "-c", "-vet=off", "-tags=kvm", "-ldflags=-s -w", "-o", bin, "./internal/engine/gvisor")
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte("kvm /bin/gvisor.test -test.v -test.run=^TestKVM\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	runSuite(t, m, root, 1)
}
