package harness

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// The commits of the releases, oldest first. test/script/compat reads the last one.
const (
	Release01 = "4987de9"
	Release02 = "3c3d1a0c"
	Release03 = "a16599f8"
	Release04 = "6edc8b52"
	Release05 = "6343e90b"
	Release06 = "462229df"
)

// Releases returns the commits of all releases, oldest first.
func Releases() []string {
	return []string{Release01, Release02, Release03, Release04, Release05, Release06}
}

// LastRelease returns the commit of the newest release.
func LastRelease() string { return Releases()[len(Releases())-1] }

// OlderReleases returns the commits of the releases before the last, oldest first. Each takes minutes to build, so only tests of the
// full tier may use them.
func OlderReleases() []string { return Releases()[:len(Releases())-1] }

// Released returns the binary of the oldest supported release.
func Released(tb testing.TB) string {
	tb.Helper()
	return Release(tb, Release01)
}

// Release returns the binary of a released commit. The first call on a host builds it from the git history and caches it.
func Release(tb testing.TB, released string) string {
	tb.Helper()
	if released != LastRelease() && os.Getenv("TEST_LAST_RELEASE_ONLY") != "" { //nolint:forbidigo // a setting of the tests
		tb.Fatalf("release %s is not the last one, so this test belongs in the full tier: edit test/runner/suites.go", released)
	}
	defer Lock(tb, "released/"+released)()
	program := filepath.Join(cacheDir(tb), "released", released, "cloister")
	if _, err := os.Stat(program); err == nil {
		return program
	} else if !errors.Is(err, fs.ErrNotExist) {
		tb.Fatal(err)
	}
	shell(tb, `make -C "$0" build VERSION="$2"; install -D "$0/bin/cloister" "$1.new"; mv "$1.new" "$1"`, ReleaseSource(tb, released), program, released)
	return program
}

// ReleaseSource returns a temporary directory with the source tree of a released commit. The tree gets today's version of wireguard-go,
// because not every module proxy serves the one that 0.2 to 0.5 require.
func ReleaseSource(tb testing.TB, released string) string {
	tb.Helper()
	tree := tb.TempDir()
	shell(tb, `git archive "$0" | tar -x -C "$1"
		sed -i "s|$2 v.*|$(grep -o "$2 v.*" go.mod)|" "$1/go.mod"
		grep "^$2 " go.sum >>"$1/go.sum"`, released, tree, "golang.zx2c4.com/wireguard")
	return tree
}

// shell runs a script in the root of the source tree. The arguments start at $0.
func shell(tb testing.TB, script string, args ...string) {
	tb.Helper()
	cmd := exec.CommandContext(tb.Context(), "bash", append([]string{"-o", "pipefail", "-ec", script}, args...)...)
	cmd.Dir = Root()
	if out, err := cmd.CombinedOutput(); err != nil {
		tb.Fatalf("%s with %q: %v\n%s", script, args, err, out)
	}
}

// Use sets the binary for later starts.
func (d *Daemon) Use(program string) { d.binary = program }
