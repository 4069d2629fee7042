//go:build emulated

package cgroup2_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestContainersOnV2 runs the tests of the container engine on Debian's kernel.
func TestContainersOnV2(t *testing.T) {
	harness.NeedRoot(t)
	m := emulator.New(t, "loop", "veth", "erofs", "overlay", "nf_conntrack_netlink")
	m.Paced = true
	root := labSystem(t, m)
	source := filepath.Join(harness.Root(), "internal/engine/container")
	emulator.Output(t, source, "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-o", filepath.Join(root, "container.test"))
	emulator.Output(t, source, "go", "build", "-ldflags=-s -w", "-o", root, "./testdata/probe", "../gvisor/testdata/guest")
	const command = "container /bin/env PATH=/bin:/sbin TEST_GUESTS=/ /container.test -test.v -test.skip=^TestThousand"
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte("shm /bin/mkdir -p /dev/shm\n"+command+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	m.MakeDisk(t, root, diskSize)
	if err := m.Boot(t, time.Hour); err != nil {
		t.Error(err)
	}
	report(t, m, []string{command})
}
