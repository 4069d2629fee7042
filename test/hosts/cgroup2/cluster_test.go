//go:build emulated

package cgroup2_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

func TestMatrixOnV2(t *testing.T) {
	runLabTest(t, "test/hosts/matrix", "TestMatrix", "testdata/probe")
}

func TestChaosOnV2(t *testing.T) { runLabTest(t, "test/chaos", "TestChaos") }

func TestFullDiskOnV2(t *testing.T) { runLabTest(t, "test/hosts", "TestFullDiskFreezesTheWriter") }

func TestFullMemoryOnV2(t *testing.T) { runLabTest(t, "test/hosts", "TestFullMemoryPausesTheCause") }

// runLabTest runs a test of real daemons in a VM with cgroup v2. programs are those that the test would compile.
func runLabTest(t *testing.T, pkg, test string, programs ...string) {
	t.Helper()
	harness.NeedRoot(t)
	m := emulator.New(t, "loop", "tun", "veth", "wireguard", "nf_conntrack_netlink")
	m.Paced = true
	root := labSystem(t, m)
	source := filepath.Join(harness.Root(), pkg)
	emulator.Output(t, source, "go", "test", "-c", "-ldflags=-s -w", "-o", filepath.Join(root, "lab.test"))
	for _, dir := range programs {
		emulator.Output(t, source, "go", "build", "-ldflags=-s -w", "-o", root, "./"+dir)
	}
	emulator.Output(t, root, "cp", harness.Binary(t), "bin/cloister")
	suite := "lab /bin/env PATH=/bin:/sbin TEST_PROGRAMS=/ TEST_SEED=5 /lab.test -test.v -test.run=^" + test + "$\n"
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte(suite), 0o600); err != nil {
		t.Fatal(err)
	}
	m.MakeDisk(t, root, "64G")
	err := m.Boot(t, 2*time.Hour)
	results := text(t, m.File("results"))
	if t.Log(results); err != nil || !strings.Contains(results, "--- PASS: "+test+" ") || strings.Contains(results, "--- SKIP") {
		t.Errorf("%s failed in the VM: %v; the end of the console:\n%s", test, err, last(text(t, m.File("console"))))
	}
}

// labSystem creates a root file system with the tools that the harness runs.
func labSystem(t *testing.T, m *emulator.Machine, more ...string) string {
	t.Helper()
	root := m.File("root")
	emulator.System(t, root, append(more, strings.Fields("base-files bash coreutils dash e2fsprogs grep iproute2 kmod libc-bin mount netbase nftables procps runc sed util-linux xfsprogs")...)...)
	emulator.Output(t, root, "cp", "-r", m.Modules(), "lib")
	emulator.Output(t, root, "chroot", ".", "sh", "-ec", `depmod "$(ls /lib/modules)"; rm -rf /var/run; ln -s /run /var/run; echo 127.0.0.1 localhost >/etc/hosts`)
	return root
}
