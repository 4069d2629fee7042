package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const moduleRoot = "../.."

func moduleTests(t *testing.T) []testFunc {
	t.Helper()
	tests, err := findTests(moduleRoot)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(tests, func(f testFunc) bool { return f.pkg == "test/runner" && f.name == t.Name() }) {
		t.Fatalf("findTests did not find %s", t.Name())
	}
	return tests
}

func TestEveryTestBelongsToOneSuite(t *testing.T) {
	all := allParts()
	for _, f := range moduleTests(t) {
		if in := partsOf(all, f); len(in) != 1 {
			t.Errorf("%s %s is in %d suites (%s), want 1: edit test/runner/suites.go", f.pkg, f.name, len(in), suiteNames(in))
		}
	}
}

func TestSuitesNameExistingTestsAndInputs(t *testing.T) {
	all, tests := allParts(), moduleTests(t)
	for _, s := range all {
		if !slices.ContainsFunc(tests, func(f testFunc) bool { return s.runs(all, f) }) {
			t.Errorf("suite %s has no tests", s.suite)
		}
		for _, name := range slices.Concat(s.tests, s.first, s.alone) {
			if !slices.ContainsFunc(tests, func(f testFunc) bool { return f.name == name && s.runs(all, f) }) {
				t.Errorf("suite %s names %s, which does not exist", s.suite, name)
			}
		}
		if s.batch && len(s.alone) > 0 {
			t.Errorf("suite %s: tests of a batch cannot run alone", s.suite)
		}
		for _, pattern := range s.paths {
			if found, err := filepath.Glob(filepath.Join(moduleRoot, strings.TrimSuffix(pattern, "/..."))); err != nil || len(found) == 0 {
				t.Errorf("suite %s: path %s matches nothing: %v", s.suite, pattern, err)
			}
		}
		if slow := filter(all, func(p part) bool { return p.suite == s.suite && p.tier == tierSlow }); len(slow) > 1 {
			t.Errorf("suite %s has %d slow parts, but only one record of its last pass", s.suite, len(slow))
		}
		if (s.tier == tierSlow) != (len(s.inputs) > 0) {
			t.Errorf("suite %s: every slow suite needs inputs, and no other suite uses them", s.suite)
		}
		for _, input := range s.inputs {
			if found, err := filepath.Glob(filepath.Join(moduleRoot, input)); err != nil || len(found) == 0 {
				t.Errorf("suite %s: input %s matches no file: %v", s.suite, input, err)
			}
		}
	}
}

// writeFiles creates files below root.
func writeFiles(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, content := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSuiteAssignment(t *testing.T) {
	root := t.TempDir()
	writeFiles(t, root, map[string]string{
		"internal/a/a_test.go":           "package a\nfunc TestA() {}\nfunc FuzzA() {}\nfunc TestMain() {}\nfunc Testify() {}\nfunc ExampleA() {\n// Output: a\n}\n",
		"internal/a/tagged_test.go":      "//go:build unknown\n\npackage a\nfunc TestUnknownTag() {}\n",
		"internal/a/nested_test.go":      "//go:build cgroup2\n\npackage a\nfunc TestNested() {}\n",
		"internal/a/testdata/b_test.go":  "package b\nfunc TestData() {}\n",
		"test/hosts/a_test.go":           "package a\nfunc TestNew() {}\nfunc TestVMCycles() {}\n",
		"test/hosts/tagged_test.go":      "//go:build emulated\n\npackage a\nfunc TestNotNamed() {}\n",
		"test/hosts/vm_a_test.go":        "package a\nfunc TestNewVM() {}\nfunc TestVM() {}\n",
		"internal/node/egress/a_test.go": "package a\nfunc TestHeavy() {}\n",
		"test/new/a_test.go":             "package a\nfunc TestNewPackage() {}\n",
	})
	tests, err := findTests(root)
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, f := range tests {
		got[f.name] = describe(partsOf(allParts(), f))
	}
	want := map[string]string{
		"TestA": "unit:test", "FuzzA": "unit:test", "ExampleA": "unit:test", "TestHeavy": "unit:test-integration", "TestNested": "engines:test-slow",
		"TestNew": "sandboxes:test-integration", "TestNewVM": "vms:test-integration", "TestVM": "vms:test", "TestVMCycles": "vms:test-slow",
		"TestUnknownTag": "", "TestNotNamed": "", "TestNewPackage": "",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("suites by test (-want +got):\n%s", diff)
	}
}

func describe(parts []part) string {
	var words []string
	for _, p := range parts {
		words = append(words, p.suite+":"+p.tier.target())
	}
	return strings.Join(words, " ")
}

func TestSelectParts(t *testing.T) {
	all := []part{{suite: "a"}, {suite: "a", tier: tierSlow}, {suite: "b", tier: tierIntegration}, {suite: "b", tier: tierSlow}}
	for command, want := range map[string]string{
		"test": "a:test", "test-integration": "b:test-integration", "test-slow": "b:test-slow", "test-slow a": "a:test-slow",
		"test-full a": "a:test a:test-slow",
		"test a b":    "suite b has no tests in `make test`: try `make test-integration SUITES=b`",
		"test c":      `unknown suite "c": want one of a, b`,
		"tests":       `unknown command "tests": want ` + commands,
	} {
		args := strings.Fields(command)
		selected, err := selectParts(all, args[0], args[1:], func(p part) bool { return p.suite == "b" })
		got := describe(selected)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
}

func TestSelectTests(t *testing.T) {
	all, tests := allParts(), moduleTests(t)
	selected, found, err := selectTests(all, tests, []string{t.Name(), "TestVMCycles"})
	if got, want := describe(selected), "unit:test-integration vms:test-slow"; err != nil || got != want || len(found) != 2 || selected[0].batch {
		t.Errorf("got %q with %v, %v; want %q with one process each", got, found, err, want)
	}
	if _, _, err := selectTests(all, tests, []string{t.Name(), "TestMisspelled"}); err == nil {
		t.Error("an unknown test was accepted")
	}
}

func TestLintUsesEveryBuildTag(t *testing.T) {
	var tags []string
	for _, p := range allParts() {
		tags = append(tags, strings.Fields(p.tag+" "+p.nested)...)
	}
	slices.Sort(tags)
	config, err := os.ReadFile(filepath.Join(moduleRoot, ".golangci.yml"))
	if want := "build-tags: [" + strings.Join(slices.Compact(tags), ", ") + "]"; err != nil || !strings.Contains(string(config), want) {
		t.Errorf(".golangci.yml lacks %q: %v", want, err)
	}
}

func TestWeeklyWorkflowRunsEverySuite(t *testing.T) {
	text, err := os.ReadFile("../../.github/workflows/weekly.yml")
	if want := "suite: [" + strings.Join(suiteNames(allParts()), ", ") + "]"; err != nil || !strings.Contains(string(text), want) {
		t.Errorf("weekly.yml lacks %q: %v", want, err)
	}
}
