package powercut_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestGrowthOnDebianKernel runs the tests of the storage image's superblock on Debian's kernel, which may be older than the host's.
func TestGrowthOnDebianKernel(t *testing.T) {
	harness.NeedRoot(t)
	tests := []string{"TestCrashAfterGrowth", "TestGrowthWritesTheSuperblock"}
	m := emulator.New(t, "loop", "xfs")
	root := m.File("root")
	emulator.System(t, root, "base-files", "coreutils", "dash", "xfsprogs")
	emulator.Output(t, harness.Root(), "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-o", root, "./internal/node/loopfs")
	suite := "loopfs /bin/env PATH=/bin:/sbin /loopfs.test -test.v -test.run=" + strings.Join(tests, "|") + "\n"
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte(suite), 0o600); err != nil {
		t.Fatal(err)
	}
	m.MakeDisk(t, root, "8G")
	h := &host{t: t, machine: m}
	h.check(m.Boot(t, patience))
	for _, test := range tests {
		if !strings.Contains(h.output("results"), "--- PASS: "+test+" ") {
			t.Fatalf("%s\nthe console:\n%s", h.output("results"), h.output("console"))
		}
	}
}
