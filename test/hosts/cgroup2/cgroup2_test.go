// Package cgroup2_test runs the tests of internal/engine/cgroup and internal/engine/gvisor on cgroup v2. On a v2 host they run directly. On
// any other host they run in two VMs under QEMU's emulator, which needs no KVM. Each VM has one CPU and a clock that counts instructions,
// so that a slow host causes no timeouts in the tests.
//
// A VM has Debian's kernel, an initramfs with the emulator's init and the modules, and a disk with the test binaries and the test guest.
// Each test in a VM becomes a subtest here. The kernel package is unpacked once, into the user's cache. Everything else is temporary.
package cgroup2_test

import (
	"context"
	"errors"
	"fmt"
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
	// The VM's speed depends on the host, so it counts as stalled after a period of silence that no test reaches. patience limits the whole
	// run. The tests' own timeout is shorter, so that they print where they hang.
	silence       = 4 * time.Minute
	patience      = 30 * time.Minute
	suitePatience = 25 * time.Minute

	diskSize = "6G"

	tail = 6000 // characters of the console to show on failure

	// The tag adds the tests that need cgroup v2. leaveOut skips tests that are unrelated to cgroups and slow in the VM: those that need
	// the repository or reflinks, and those that check mounts and checkpoints in more detail than TestEngine and TestRestoredLimits. The
	// pattern with a slash must be last, because later patterns would not match top-level tests.
	testTag  = "cgroup2"
	leaveOut = "^TestPacked(Forks|State|OnAFull)|SecurityModel$|^TestManySaves$|^TestLongLife$|^TestSaveK|^TestManyFilesSurviveSaves$|^TestFileLimit$|^TestHoarding|^TestHold$|^TestDamage$|^TestRestoredFragments$|^TestMount|BetweenGuests$|^TestLocksOverPause$|^TestGenerations|^TestSparseMemory$|OfABusyGuest$|^TestRecording|OnXFS$|/^shared$"
	// parked selects the conformance tests in which the cgroups of prestarted sentries are handled differently.
	parked = "^TestEngineParked$/^(Lifecycle|BrokenSpec|RestartAdopts|RestartFindsRemains|CancelledStartLeavesNothing|Stats|SaveMemory)$"
)

func TestEngine(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // a setting of test runs alone
			t.Fatal("needs root")
		}
		t.Skip("needs root")
	}
	if ownVersion2() {
		emulator.Output(t, filepath.Join("..", "..", ".."), "go", "test", "-count=1", "-tags="+testTag, "./internal/engine/cgroup", "./internal/engine/gvisor")
		return
	}
	bin := buildTests(t)
	for i, suite := range splitSuite(t, bin) {
		t.Run(fmt.Sprint("vm", i+1), func(t *testing.T) {
			t.Parallel()
			runVM(t, bin, suite)
		})
	}
}

// runVM boots a VM that runs the commands of suite, and reports their results.
func runVM(t *testing.T, bin string, suite []string) {
	t.Helper()
	m := emulator.New(t, "veth")
	m.Paced, m.Silence = true, silence
	root := makeRoot(t, m, bin, suite)
	m.MakeDisk(t, root, diskSize)
	err := m.Boot(t, patience)
	if errors.Is(err, context.DeadlineExceeded) { // tests have timeouts of their own: the emulator has stalled
		harness.Retried(t, "the VM stalled and was booted again")
		t.Logf("the VM stalled and is booted again; the end of its output:\n%s\nand of its console:\n%s",
			last(text(t, m.File("results"))), last(text(t, m.File("console"))))
		m.MakeDisk(t, root, diskSize)
		err = m.Boot(t, patience)
	}
	if err != nil {
		t.Error(err)
	}
	report(t, m, suite)
}

// ownVersion2 reports whether the host has the memory controller on cgroup v2.
func ownVersion2() bool {
	controllers, err := os.ReadFile("/sys/fs/cgroup/cgroup.controllers")
	return err == nil && strings.Contains(string(controllers), "memory")
}

// buildTests compiles the test binaries and the test guest, and returns their directory.
func buildTests(t *testing.T) string {
	t.Helper()
	const (
		cgroup = "github.com/cloister-dev/cloister/internal/engine/cgroup"
		engine = "github.com/cloister-dev/cloister/internal/engine/gvisor"
	)
	bin := emulator.MakeDir(t, filepath.Join(t.TempDir(), "bin"))
	emulator.Output(t, ".", "go", "build", "-ldflags=-s -w", "-o", filepath.Join(bin, "guest"), engine+"/testdata/guest")
	emulator.Output(t, ".", "go", "test", "-c", "-vet=off", "-tags="+testTag, "-ldflags=-s -w", "-o", filepath.Join(bin, "engine.test"), engine)
	emulator.Output(t, ".", "go", "test", "-c", "-vet=off", "-tags="+testTag, "-ldflags=-s -w", "-o", filepath.Join(bin, "cgroup.test"), cgroup)
	return bin
}

// splitSuite returns the lines of /suite for two VMs that take about equally long. The first runs the conformance tests, and a third
// of the other engine tests.
func splitSuite(t *testing.T, bin string) [2][]string {
	t.Helper()
	var first, second []string
	for i, name := range strings.Fields(emulator.Output(t, bin, "./engine.test", "-test.list=^(Test|Fuzz)")) {
		if i%3 == 0 || name == "TestEngine" {
			first = append(first, name)
		} else {
			second = append(second, name)
		}
	}
	flags := " -test.v -test.timeout=" + suitePatience.String()
	engine := func(names []string) string {
		return "engine /bin/engine.test" + flags + " -test.run=^(" + strings.Join(names, "|") + ")$ -test.skip=^TestEngineParked$|" + leaveOut
	}
	return [2][]string{
		{"cgroup /bin/cgroup.test" + flags, engine(first), "parked /bin/engine.test" + flags + " -test.run=" + parked},
		{engine(second)},
	}
}

// makeRoot creates the initial contents of a VM's disk.
func makeRoot(t *testing.T, m *emulator.Machine, bin string, suite []string) string {
	t.Helper()
	root := m.File("root")
	for _, d := range []string{"dev", "proc", "sys", "run", "etc"} {
		emulator.MakeDir(t, filepath.Join(root, d))
	}
	if err := os.Chmod(emulator.MakeDir(t, filepath.Join(root, "tmp")), os.ModeSticky|0o777); err != nil {
		t.Fatal(err)
	}
	emulator.Output(t, ".", "cp", "-rl", bin, root)
	if err := os.Link(m.File("init"), filepath.Join(root, "bin", "sleep")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "suite"), []byte(strings.Join(suite, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return root
}

// resultLine matches the result of a top-level test.
var resultLine = regexp.MustCompile(`^--- (PASS|FAIL|SKIP): (\S+) \(([0-9.]+s)\)`)

// vmTest is a top-level test that ran in the VM.
type vmTest struct {
	name, status, duration string
	// messages are the test's log lines. Each has the name of its subtest in front.
	messages []string
}

// parseResults reads the output of test binaries that ran with -test.v.
func parseResults(results string) []vmTest {
	var tests []vmTest
	var messages []string
	var current string
	for line := range strings.Lines(results) {
		line = strings.TrimRight(line, "\n")
		switch m := resultLine.FindStringSubmatch(line); {
		case m != nil:
			tests, messages = append(tests, vmTest{m[2], m[1], m[3], messages}), nil
		case strings.HasPrefix(line, "=== "):
			current = line[strings.LastIndex(line, " ")+1:]
		case strings.HasPrefix(line, "    ") && !strings.HasPrefix(strings.TrimSpace(line), "--- "):
			messages = append(messages, current+": "+strings.TrimSpace(line))
		}
	}
	return tests
}

// report makes a subtest of each test that ran in the VM. Failures come last, where the runner's summary finds them.
func report(t *testing.T, m *emulator.Machine, suite []string) {
	t.Helper()
	console, results := text(t, m.File("console")), text(t, m.File("results"))
	var failed []vmTest
	var durations []string
	for _, test := range parseResults(results) {
		durations = append(durations, test.name+" "+test.duration)
		if test.status == "PASS" {
			t.Run(test.name, func(*testing.T) {})
		} else {
			failed = append(failed, test)
		}
	}
	t.Log("durations in the VM:", strings.Join(durations, ", "))
	if strings.Contains(results, "--- SKIP") {
		t.Errorf("a test was skipped in the VM:\n%s", results)
	}
	for _, line := range suite {
		run, _, _ := strings.Cut(line, " ")
		if len(failed) == 0 && !strings.Contains(results, "\n== "+run+": status 0\n") {
			t.Errorf("the %s tests failed; the end of the output:\n%s\nand of the console:\n%s", run, last(results), last(console))
			break
		}
	}
	for _, test := range failed {
		t.Run(test.name, func(t *testing.T) {
			t.Errorf("%s in the VM after %s; the end of the console:\n%s", test.status, test.duration, last(console))
			for _, message := range test.messages {
				t.Log(message)
			}
		})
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
