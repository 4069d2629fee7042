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

// TestContainersOnV2 runs the tests of the container engine on Debian's kernel.
func TestContainersOnV2(t *testing.T) { runContainerTests(t, "", "-test.skip=^TestThousand") }

// TestContainersUnderAppArmor gives the host a profile that denies the guests' programs everything. It must not attach inside a guest.
func TestContainersUnderAppArmor(t *testing.T) {
	const setup = `mount -t securityfs none /sys/kernel/security
echo 'profile host /{probe,guest} {}' | apparmor_parser --replace --skip-cache
/guest sleep >/dev/null 2>&1 &
for i in $(seq 100); do if grep -q '^host (enforce)' /proc/$!/attr/current; then exit; fi; sleep 0.1; done
echo the profile does not attach outside a guest; exit 1`
	runContainerTests(t, setup, "-test.run=^Test(Denials|RootCanAdminister|MountPaths|SetAddress|UnmountFindsAMovedMount)$", "apparmor")
}

// runContainerTests boots a VM with further packages, which runs a script and then the selected tests.
func runContainerTests(t *testing.T, setup, selection string, packages ...string) {
	t.Helper()
	harness.NeedRoot(t)
	m := emulator.New(t, "loop", "veth", "erofs", "overlay", "nf_conntrack_netlink")
	m.Paced = true
	root := labSystem(t, m, packages...)
	source := filepath.Join(harness.Root(), "internal/engine/container")
	emulator.Output(t, source, "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-o", filepath.Join(root, "container.test"))
	emulator.Output(t, source, "go", "build", "-ldflags=-s -w", "-o", root, "./testdata/probe", "../gvisor/testdata/guest")
	suite := []string{"setup /bin/env PATH=/bin:/sbin sh -e /setup", "container /bin/env PATH=/bin:/sbin TEST_GUESTS=/ /container.test -test.v " + selection}
	for name, text := range map[string]string{"setup": "mkdir -p /dev/shm\n" + setup, "suite": strings.Join(suite, "\n")} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	m.MakeDisk(t, root, diskSize)
	if err := m.Boot(t, time.Hour); err != nil {
		t.Error(err)
	}
	report(t, m, suite)
}
