package selfbuild

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestBuild(t *testing.T) {
	cache, err := exec.CommandContext(t.Context(), "go", "env", "GOCACHE").Output()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("GOCACHE", strings.TrimSpace(string(cache)))
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	from, err := sourceOf(filepath.Join(root, "internal", "daemon", "selfbuild", "selfbuild.go"))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	path, err := pathOf(dir, Guest, "/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.WriteFile(filepath.Join(dir, Guest+"-earlier"), nil, 0o600), build(t.Context(), from, Guest, path)); err != nil {
		t.Fatal(err)
	}
	made, err := os.Stat(path)
	if err != nil || made.Mode().Perm() != 0o755 {
		t.Fatalf("%v, %v", made, err)
	}
	if again, err := Build(t.Context(), dir, Guest, func() { t.Error("a second build started") }); again != path || err != nil {
		t.Errorf("built again: %s, %v", again, err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("files in the output directory: %v, %v; want only the binary", left, err)
	}
	if err := build(t.Context(), from, "nothing", filepath.Join(dir, "nothing")); !errors.Is(err, errdefs.ErrUnsupported) || !strings.Contains(err.Error(), "CGO_ENABLED=0 go install") {
		t.Errorf("failed build: %v; want an unsupported error with a remedy", err)
	}
}

// A checkout that is changed and built again has the same directory, but must not get the earlier binaries.
func TestEachBuildHasItsOwnBinaries(t *testing.T) {
	executable := filepath.Join(t.TempDir(), "cloister")
	paths := map[string]bool{}
	for _, buildID := range []string{"first", "second", "first"} {
		if err := os.WriteFile(executable, []byte(buildID), 0o600); err != nil {
			t.Fatal(err)
		}
		path, err := pathOf("/bin", Sentry, executable)
		if err != nil {
			t.Fatal(err)
		}
		paths[path] = true
	}
	if len(paths) != 2 {
		t.Errorf("paths of two builds: %v", paths)
	}
}

func TestSource(t *testing.T) {
	root := filepath.Join(t.TempDir(), "mod", module+"@v1.2.3")
	file := filepath.Join(root, "internal", "daemon", "selfbuild", "selfbuild.go")
	if _, err := sourceOf(file); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("no source: %v", err)
	}
	if err := errors.Join(os.MkdirAll(root, 0o700), os.WriteFile(filepath.Join(root, "go.mod"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	got, err := sourceOf(file)
	if want := (source{root: root, cache: strings.TrimSuffix(root, "/"+module+"@v1.2.3")}); err != nil || got != want {
		t.Errorf("%+v, %v; want %+v", got, err, want)
	}
	if _, err := sourceOf(module + "/internal/daemon/selfbuild/selfbuild.go"); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("path trimmed by the compiler: %v; want an unsupported error", err)
	}
}
