package main

import (
	"os"
	"path/filepath"
	"slices"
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
	all := suites()
	for _, f := range moduleTests(t) {
		if in := suitesOf(all, f); len(in) != 1 {
			t.Errorf("%s %s is in %d suites (%s), want 1: edit test/runner/suites.go", f.pkg, f.name, len(in), suiteNames(in))
		}
	}
}

func TestSuitesNameExistingTestsAndInputs(t *testing.T) {
	all, tests := suites(), moduleTests(t)
	for _, s := range all {
		if !slices.ContainsFunc(tests, func(f testFunc) bool { return s.runs(all, f) }) {
			t.Errorf("suite %s has no tests", s.name)
		}
		for _, name := range slices.Concat(s.tests, s.first) {
			if !slices.ContainsFunc(tests, func(f testFunc) bool { return f.name == name && s.runs(all, f) }) {
				t.Errorf("suite %s names %s, which does not exist", s.name, name)
			}
		}
		if (s.tier == tierSlow) != (len(s.inputs) > 0) {
			t.Errorf("suite %s: every slow suite needs inputs, and no other suite uses them", s.name)
		}
		for _, input := range s.inputs {
			if found, err := filepath.Glob(filepath.Join(moduleRoot, input)); err != nil || len(found) == 0 {
				t.Errorf("suite %s: input %s matches no file: %v", s.name, input, err)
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
		"internal/a/a_test.go":          "package a\nfunc TestA() {}\nfunc FuzzA() {}\nfunc TestMain() {}\nfunc Testify() {}\nfunc ExampleA() {\n// Output: a\n}\n",
		"internal/a/tagged_test.go":     "//go:build unknown\n\npackage a\nfunc TestUnknownTag() {}\n",
		"internal/a/nested_test.go":     "//go:build cgroup2\n\npackage a\nfunc TestNested() {}\n",
		"internal/a/testdata/b_test.go": "package b\nfunc TestData() {}\n",
		"test/hosts/a_test.go":          "package a\nfunc TestNew() {}\nfunc TestVMCycles() {}\n",
		"test/hosts/tagged_test.go":     "//go:build emulated\n\npackage a\nfunc TestNotNamed() {}\n",
		"test/new/a_test.go":            "package a\nfunc TestNewPackage() {}\n",
	})
	tests, err := findTests(root)
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, f := range tests {
		got[f.name] = suiteNames(suitesOf(suites(), f))
	}
	want := map[string]string{
		"TestA": "unit", "FuzzA": "unit", "ExampleA": "unit", "TestNested": "cgroup2", "TestNew": "hosts", "TestVMCycles": "vm-cycles",
		"TestUnknownTag": "", "TestNotNamed": "", "TestNewPackage": "",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("suites by test (-want +got):\n%s", diff)
	}
}
