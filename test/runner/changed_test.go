package main

import (
	"os"
	"strings"
	"testing"
)

// newModule creates a git repository with a Go module and one commit.
func newModule(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	files["go.mod"] = "module " + strings.TrimSuffix(module, "/") + "\n\ngo 1.26\n"
	files[".gitignore"] = "/bin/\n"
	writeFiles(t, root, files)
	git(t, root, "init", "--quiet")
	commit(t, root)
	return root
}

func git(t *testing.T, root string, args ...string) {
	t.Helper()
	identity := []string{"-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"}
	if _, err := output(t.Context(), root, "git", append(identity, args...)...); err != nil {
		t.Fatal(err)
	}
}

func commit(t *testing.T, root string) {
	t.Helper()
	git(t, root, "add", "--all")
	git(t, root, "commit", "--quiet", "--message", "test")
}

func TestChangedPackages(t *testing.T) {
	source := func(name, imported string) string {
		return "package " + name + "\nimport _ \"" + module + imported + "\"\n"
	}
	root := newModule(t, map[string]string{
		"low/low.go": "package low\n", "mid/mid.go": source("mid", "low"), "top/top.go": source("top", "mid"),
		"tester/tester.go": "package tester\n", "tester/tester_test.go": source("tester", "mid"), "user/user.go": source("user", "tester"),
	})
	expect := func(when, rev, want string) {
		t.Helper()
		dirs, err := changedPackages(t.Context(), root, rev)
		if got := strings.Join(dirs, " "); err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", when, got, err, want)
		}
	}
	expect("no change", "", "")
	for file, want := range map[string]string{
		"low/low.go": "low mid tester top", "low/new file.go": "low mid tester top", "low/assets/page.html": "low mid tester top",
		"low/low_test.go": "low", "low/testdata/tool/main.go": "low", "top/top.go": "top", "README.md": "", "go.sum": "low mid tester top user",
	} {
		content := "package " + file[:3] + " // changed\n"
		if file == "go.sum" {
			content = ""
		}
		writeFiles(t, root, map[string]string{file: content})
		expect(file, "", want)
		git(t, root, "stash", "--include-untracked")
	}
	git(t, root, "branch", "upstream")
	git(t, root, "branch", "--set-upstream-to", "upstream")
	if err := os.RemoveAll(root + "/low"); err != nil {
		t.Fatal(err)
	}
	commit(t, root)
	expect("a commit ahead of upstream deleted a package", "", "mid tester top")
	expect("explicit revision", "HEAD", "")
	if _, err := changedPackages(t.Context(), root, "no-such-branch"); err == nil {
		t.Error("an unknown revision was accepted")
	}
}
