package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
)

// execute runs a command of the runner in the current directory and returns its output.
func execute(t *testing.T, all []part, passDir, command string) (string, error) {
	t.Helper()
	return executeTimes(t, all, passDir, command, 1)
}

func executeTimes(t *testing.T, all []part, passDir, command string, repeat int) (string, error) {
	t.Helper()
	tests, err := findTests(".")
	if err != nil {
		t.Fatal(err)
	}
	hashes, err := inputHashes(t.Context(), ".", all)
	if err != nil {
		t.Fatal(err)
	}
	passed := passRecords{dir: passDir, hashes: hashes}
	selected, err := selectParts(all, command, nil, passed.due)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	r := &run{options: options{slots: 2, started: time.Now(), historyDir: t.TempDir(), repeat: repeat}, name: command, out: &out, all: all, selected: selected, tests: tests, passed: passed}
	err = r.execute(t.Context())
	return out.String(), err
}

func TestRunReportsEveryFailure(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{
		"unit/a/a_test.go": `package a
import "testing"
func TestFails(t *testing.T) { t.Error("wrong answer") }
func TestSkips(t *testing.T) { t.Run("inner", func(t *testing.T) { t.Skip() }) }
func TestPasses(t *testing.T) {}
func TestSlow(t *testing.T) { t.Error("ran") }`,
		"unit/broken/b_test.go":  "package broken\nimport \"testing\"\nfunc TestBroken(t *testing.T) { missingInUnit() }",
		"hosts/broken/b_test.go": "package broken\nimport \"testing\"\nfunc TestBroken(t *testing.T) { missingInHosts() }",
		"hosts/h_test.go": `package h
import ("os"; "testing"; "time")
func TestMain(m *testing.M) { if m.Run(); leaked { os.Exit(1) } }
var leaked bool
func TestLeaks(t *testing.T) { leaked = true }
func TestPanics(t *testing.T) { panic("crashed") }
func TestHangs(t *testing.T) { time.Sleep(time.Hour) }
func TestRetries(t *testing.T) { t.Attr("retry", "second boot") }
func TestSeed(t *testing.T) { if os.Getenv("TEST_SEED") == "" { t.Error("no seed") } }
func TestSlow(t *testing.T) { t.Error("ran") }`,
	}))
	all := []part{
		{suite: "unit", paths: []string{"unit/..."}, batch: true, timeout: time.Minute},
		{suite: "hosts", paths: []string{"hosts/..."}, timeout: 3 * time.Second},
		{suite: "heavy", tier: tierFull, paths: []string{"hosts", "unit/a"}, tests: []string{"TestSlow"}},
	}
	t.Setenv("TEST_SEED", "")
	if err := os.Unsetenv("TEST_SEED"); err != nil {
		t.Fatal(err)
	}
	out, err := execute(t, all, t.TempDir(), "test")
	if !errors.Is(err, errFailed) {
		t.Errorf("error %v, want %v", err, errFailed)
	}
	_, summary, _ := strings.Cut(out, "Slowest tests:")
	for _, want := range []string{
		"unit/a TestFails: failed\n      a_test.go:3: wrong answer", "unit/a TestSkips: TestSkips/inner was skipped",
		"unit/broken: tests without a result: 1", "missingInUnit", "hosts/broken: tests without a result: 1", "missingInHosts",
		"hosts TestPanics: failed", "panic: crashed", "hosts TestHangs: ", "panic: test timed out", "  hosts: failed",
		"Retries: 1\n  hosts TestRetries: second boot", "Left to `make test-full`: heavy", "\n4 passed, 7 failed\n",
	} {
		if !strings.Contains(summary, want) {
			t.Errorf("the summary lacks %q", want)
		}
	}
	if events, err := os.ReadFile("bin/test-results/test.json"); err != nil || !strings.Contains(string(events), `"Test":"TestPasses"`) {
		t.Errorf("the events file lacks TestPasses: %v", err)
	}
	if t.Failed() {
		t.Logf("output:\n%s", out)
	}
}

func TestRepetitionReportsASingleFailure(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{"hosts/h_test.go": `package h
import ("os"; "testing")
func TestFailsOnce(t *testing.T) { if os.Mkdir("ran", 0o700) == nil { t.Fail() } }`}))
	all := []part{{suite: "hosts", paths: []string{"hosts"}, timeout: time.Minute}}
	if out, err := executeTimes(t, all, t.TempDir(), "test", 3); !errors.Is(err, errFailed) || !strings.Contains(out, "2 passed, 1 failed") {
		t.Errorf("%v; want 2 passes and 1 failure:\n%s", err, out)
	}
}

func TestSlowSuiteRunsWhenItsInputsChange(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{
		"input/a": "1",
		"slow/s_test.go": `package s
import ("os"; "testing")
func TestSlow(t *testing.T) { if _, err := os.Stat("../input/bad"); err == nil { t.Fail() } }`,
	}))
	all := []part{{suite: "slow", tier: tierSlow, paths: []string{"slow"}, inputs: []string{"input"}, timeout: time.Minute}}
	passDir := t.TempDir()
	for _, step := range []struct{ name, write, want string }{
		{"new host", "", "1 passed, 0 failed"},
		{"no change", "", "No slow suite is due"},
		{"unrelated file", "other", "No slow suite is due"},
		{"changed input", "input/a", "1 passed, 0 failed"},
		{"untracked input that breaks the test", "input/bad", "0 passed, 1 failed"},
		{"after a failure", "", "0 passed, 1 failed"},
	} {
		if step.write != "" {
			writeFiles(t, ".", map[string]string{step.write: "2"})
		}
		if out, _ := execute(t, all, passDir, "test-slow"); !strings.Contains(out, step.want) {
			t.Errorf("%s: want %q in the output:\n%s", step.name, step.want, out)
		}
	}
}

func TestOnlyHermeticPackagesAreCached(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{
		"pure/a_test.go":   "package a\nimport \"testing\"\nfunc TestPure(t *testing.T) {}",
		"root/a/a_test.go": "package a\nimport (\"os\"; \"testing\")\nfunc TestRoot(t *testing.T) { os.Getuid() }",
		"exec/a/a_test.go": "package a\nimport (_ \"os/exec\"; \"testing\")\nfunc TestExec(t *testing.T) {}",
	}))
	all := []part{{suite: "unit", paths: []string{"pure", "root/a", "exec/a"}, batch: true, timeout: time.Minute}}
	var linked os.FileInfo
	for _, step := range []struct{ command, cached string }{{"test", `\d`}, {"test", "1"}, {"test-full", "0"}} {
		if out, err := execute(t, all, t.TempDir(), step.command); err != nil || !regexp.MustCompile(`\nunit +3 +0 +`+step.cached+` `).MatchString(out) {
			t.Errorf("%s: %v; want %s cached results:\n%s", step.command, err, step.cached, out)
		}
		if linked == nil {
			if err := os.Link("bin/tests/unit-test-0/a.test", "bin/first"); err != nil { // so that no later file gets its inode
				t.Fatal(err)
			}
			linked, _ = os.Stat("bin/first")
		}
		if now, err := os.Stat("bin/tests/unit-test-0/a.test"); err != nil || !os.SameFile(now, linked) {
			t.Errorf("%s linked an unchanged test binary again: %v", step.command, err)
		}
	}
}

func TestFailureOmitsPassedSubtests(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{"a/a_test.go": `package a
import "testing"
func TestMany(t *testing.T) {
	t.Log("setup")
	t.Run("bad", func(t *testing.T) { t.Error("wrong answer") })
	for range 5 { t.Run("good", func(t *testing.T) { t.Log("right answer") }) }
}`}))
	out, _ := execute(t, []part{{suite: "a", paths: []string{"a"}, timeout: time.Minute}}, t.TempDir(), "test")
	_, summary, _ := strings.Cut(out, "Failures: 1")
	if strings.Contains(out, "right answer") || !strings.Contains(out, "setup") || !strings.Contains(summary, "wrong answer") {
		t.Errorf("want only the output of the test and of its failed subtest:\n%s", out)
	}
}

func TestSummaryShowsTheFirstErrors(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{"a/a_test.go": `package a
import "testing"
func TestNoisy(t *testing.T) {
	t.Error("the cause\nits detail")
	for range 20 { t.Log("cleaning up"); t.Error("a consequence") }
	t.Log("cleaned up")
}
func TestPanics(t *testing.T) { t.Log("last step"); panic("out of range") }`}))
	out, _ := execute(t, []part{{suite: "a", paths: []string{"a"}, timeout: time.Minute}}, t.TempDir(), "test")
	_, summary, _ := strings.Cut(out, "Failures: 2")
	for _, want := range []string{"the cause", "its detail", "last step", "panic: out of range"} {
		if !strings.Contains(summary, want) {
			t.Errorf("want %q in the summary:\n%s", want, summary)
		}
	}
	if strings.Contains(summary, "clean") || strings.Count(summary, "a consequence") > 10 {
		t.Errorf("want only the first errors in the summary:\n%s", summary)
	}
}

func TestStartWithSlack(t *testing.T) {
	const slack = timerSlack + 1 // this test may have inherited timerSlack
	var out strings.Builder
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "cat /proc/self/timerslack_ns; :")
	cmd.Stdout = &out
	if err := errors.Join(startWithSlack(cmd, slack), cmd.Wait()); err != nil || out.String() != fmt.Sprintln(slack.Nanoseconds()) {
		t.Errorf("the slack of a grandchild: %q, %v; want %v", out.String(), err, slack)
	}
}

func TestOnlyDefaultSuitesHaveSlack(t *testing.T) {
	for _, tt := range []struct {
		command string
		tier    tier
		want    time.Duration
	}{{"test", tierQuick, timerSlack}, {"test-integration", tierIntegration, timerSlack}, {"test-slow", tierSlow, 0}, {"test-full", tierQuick, 0}} {
		all := []part{{suite: "a", tier: tt.tier, paths: []string{"a"}}}
		r := &run{name: tt.command, all: all, selected: all, tests: []testFunc{{pkg: "a", name: "TestA"}}}
		if jobs, err := r.jobs(t.Context()); err != nil || len(jobs) != 1 || jobs[0].slack != tt.want {
			t.Errorf("%+v: jobs %+v, %v", tt, jobs, err)
		}
	}
}

func TestToolexecWrapsOnlyTheBuilds(t *testing.T) {
	const test = `package p
import ("os"; "testing")
func TestEnv(t *testing.T) { if os.Getenv("ONLY_FOR_TOOLS") != "" { t.Error("the test has the variable") } }`
	t.Chdir(newModule(t, map[string]string{"unit/p_test.go": test, "hosts/p_test.go": test}))
	tests, err := findTests(".")
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range []part{{paths: []string{"unit"}, batch: true}, {paths: []string{"hosts"}}} {
		p.suite, p.timeout = "a", time.Minute
		for toolexec, passes := range map[string]bool{"env ONLY_FOR_TOOLS=1": true, "false": false} {
			var out strings.Builder
			r := &run{
				options: options{slots: 2, started: time.Now(), historyDir: t.TempDir(), toolexec: toolexec},
				name:    "test", out: &out, all: []part{p}, selected: []part{p}, tests: tests,
			}
			if err := r.execute(t.Context()); (err == nil) != passes {
				t.Errorf("%s through %q: %v\n%s", p.paths, toolexec, err, &out)
			}
		}
	}
}

// After `eval "$(cloister env)"`, a test's CLI would act on the developer's own cluster.
func TestDeveloperSettingsDoNotReachTests(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{"a/a_test.go": `package a
import ("os"; "testing")
func TestEnv(t *testing.T) {
	if got := os.ExpandEnv("$CLOISTER_DATA_DIR$E2B_API_URL$CLOISTER_STORAGE"); got != "image" { t.Error(got) }
}`}))
	t.Setenv("CLOISTER_DATA_DIR", "/srv/cloister")
	t.Setenv("E2B_API_URL", "https://cloister.example.org")
	t.Setenv("CLOISTER_STORAGE", "image")
	if out, err := execute(t, []part{{suite: "a", paths: []string{"a"}, timeout: time.Minute}}, t.TempDir(), "test"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// `go test -skip` applies to every package of the command.
func TestNamesakeOfAnotherTierRuns(t *testing.T) {
	t.Chdir(newModule(t, map[string]string{
		"a/a_test.go": "package a\nimport \"testing\"\nfunc TestX(t *testing.T) { t.Error(\"ran\") }\nfunc TestY(t *testing.T) {}",
		"b/b_test.go": "package b\nimport \"testing\"\nfunc TestX(t *testing.T) {}\nfunc TestY(t *testing.T) { t.Error(\"ran\") }",
		"c/c_test.go": "package c\nimport (_ \"os/exec\"; \"testing\")\nfunc TestX(t *testing.T) {}",
		"d/d_test.go": "package d\nimport (_ \"os/exec\"; \"testing\")\nfunc TestX(t *testing.T) { t.Error(\"ran\") }\nfunc TestZ(t *testing.T) {}",
	}))
	all := []part{
		{suite: "unit", paths: []string{"a", "b", "c", "d"}, batch: true, timeout: time.Minute},
		{suite: "heavy", tier: tierFull, paths: []string{"a", "d"}, tests: []string{"TestX"}},
		{suite: "heavy", tier: tierFull, paths: []string{"b"}, tests: []string{"TestY"}},
	}
	if out, err := execute(t, all, t.TempDir(), "test"); err != nil || !strings.Contains(out, "\n4 passed, 0 failed\n") {
		t.Errorf("%v; want one passed test per package:\n%s", err, out)
	}
}
