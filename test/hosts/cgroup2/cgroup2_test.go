// Package cgroup2_test runs the tests of the gVisor engine on control groups of version 2, on any machine: in a virtual one
// under QEMU's emulator, which needs neither hardware support nor version 2 on the machine itself. Where the machine has
// version 2, they run on it directly.
//
// The machine is Debian's kernel, a first file system that holds the emulator's init and modules, and a disk that holds the test
// binary of internal/engine/gvisor and what its guests run. Each of its tests is a subtest here. The kernel package is
// unpacked into the user's cache, once; everything else is made anew and removed.
package cgroup2_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	// How long the machine takes depends on the processors that emulate it, so it is given up for its silence: no test takes
	// that long. Patience is for one that never ends; its tests have less, so that they say where they are.
	silence       = 4 * time.Minute
	patience      = 30 * time.Minute
	suitePatience = 25 * time.Minute

	diskSize = "6G"

	tail = 6000 // characters of the console that a failure shows

	// The engine's tests include those that a machine of version 1 cannot run. Left out are those that say nothing about
	// control groups: what asks the go command, what shares the blocks of a disk, and what looks at mounts and checkpoints closer than
	// TestEngine and TestRestoredLimits, which would take the machine a minute. The pattern with a slash is last, since no
	// pattern after one applies to whole tests.
	testTag  = "cgroup2"
	leaveOut = "^TestFilterVersion$|^TestManySaves$|^TestLongLife$|^TestSaveK|^TestManyFilesSurviveSaves$|^TestFileLimit$|^TestHold$|^TestDamage$|^TestRestoredFragments$|^TestProgramIsNeverHidden$|^TestMount|BetweenGuests$|^TestLocksOverPause$|/^shared$"
	// With parked sentries, the engine's suite runs where their control groups are made, changed, read or removed in another way.
	parked = "^TestEngineParked$/^(Lifecycle|BrokenSpec|RestartAdopts|RestartFindsRemains|CancelledStartLeavesNothing|Stats|SaveMemory)$"
)

func TestEngine(t *testing.T) {
	if os.Geteuid() != 0 {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // a setting of test runs alone
			t.Fatal("needs root")
		}
		t.Skip("needs root")
	}
	if ownVersion2() {
		emulator.Output(t, filepath.Join("..", "..", ".."), "go", "test", "-count=1", "-tags="+testTag, "./internal/engine/gvisor")
		return
	}
	m := emulator.New(t, "veth")
	m.Silence = silence
	root := makeRoot(t, m)
	m.MakeDisk(t, root, diskSize)
	err := m.Boot(t, patience)
	if errors.Is(err, context.DeadlineExceeded) { // tests have timeouts of their own: it is the emulator that stands still
		harness.Retried(t, "the VM stalled and was booted again")
		t.Logf("the machine stood still, and is started anew; the end of its output:\n%s\nand of its console:\n%s",
			last(text(t, m.File("results"))), last(text(t, m.File("console"))))
		m.MakeDisk(t, root, diskSize)
		err = m.Boot(t, patience)
	}
	if err != nil {
		t.Error(err)
	}
	report(t, m)
}

// ownVersion2 reports whether this machine has what the emulated one is for.
func ownVersion2() bool {
	controllers, err := os.ReadFile("/sys/fs/cgroup/cgroup.controllers")
	return err == nil && strings.Contains(string(controllers), "memory")
}

// makeRoot makes the directory that the disk begins with.
func makeRoot(t *testing.T, m *emulator.Machine) string {
	t.Helper()
	root := m.File("root")
	for _, d := range []string{"dev", "proc", "sys", "run", "etc", "bin"} {
		emulator.MakeDir(t, filepath.Join(root, d))
	}
	if err := os.Chmod(emulator.MakeDir(t, filepath.Join(root, "tmp")), os.ModeSticky|0o777); err != nil {
		t.Fatal(err)
	}
	const engine = "github.com/cloister-dev/cloister/internal/engine/gvisor"
	bin := filepath.Join(root, "bin")
	emulator.Output(t, ".", "go", "build", "-ldflags=-s -w", "-o", filepath.Join(bin, "guest"), engine+"/testdata/guest")
	emulator.Output(t, ".", "go", "test", "-c", "-tags="+testTag, "-ldflags=-s -w", "-o", filepath.Join(bin, "engine.test"), engine)
	if err := os.Link(m.File("init"), filepath.Join(bin, "sleep")); err != nil {
		t.Fatal(err)
	}
	run := " /bin/engine.test -test.v -test.timeout=" + suitePatience.String()
	suite := "engine" + run + " -test.skip=^TestEngineParked$|" + leaveOut + "\nparked" + run + " -test.run=" + parked + "\n"
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte(suite), 0o600); err != nil {
		t.Fatal(err)
	}
	return root
}

// result is how a line of a test's output names a test and its end.
var result = regexp.MustCompile(`^--- (PASS|FAIL|SKIP): (\S+) \(([0-9.]+s)\)`)

// report makes a subtest of each test that the machine ran.
func report(t *testing.T, m *emulator.Machine) {
	t.Helper()
	console, results := text(t, m.File("console")), text(t, m.File("results"))
	var said strings.Builder
	for line := range strings.Lines(results) {
		said.WriteString(line)
		f := result.FindStringSubmatch(line)
		if f == nil {
			continue
		}
		output := said.String()
		said.Reset()
		t.Run(f[2], func(t *testing.T) {
			if t.Logf("%s in the machine", f[3]); f[1] != "PASS" {
				t.Errorf("%s in the machine after %s:\n%s", f[1], f[3], output)
			}
		})
	}
	if strings.Contains(results, "--- SKIP") {
		t.Errorf("a test was skipped in the machine:\n%s", results)
	}
	if !strings.Contains(results, "\n== engine: status 0\n") || !strings.Contains(results, "\n== parked: status 0\n") {
		t.Errorf("the engine's tests did not end well; the end of their output:\n%s\nand of the console:\n%s", last(results), last(console))
	}
}

func text(t *testing.T, file string) string {
	t.Helper()
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Error(err)
	}
	return string(raw)
}

// last returns the end of a long text.
func last(s string) string { return s[max(0, len(s)-tail):] }
