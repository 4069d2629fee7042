package install_test

import (
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// release builds a release of HEAD from a new clone, after a shell command has changed the clone or the environment.
func release(t *testing.T, setup string) string {
	t.Helper()
	clone := t.TempDir()
	emulator.Output(t, clone, "sh", "-ec", `git clone -q --shared "$0" .; `+setup+"; make release ARCHS="+runtime.GOARCH, harness.Root())
	return filepath.Join(clone, "bin", "release")
}

func TestRelease(t *testing.T) {
	harness.NeedRoot(t)
	dir := release(t, "true")
	again := release(t, "git tag v0.99.0; touch untracked; umask 077; export TZ=Asia/Tokyo GOAMD64=v3 CGO_ENABLED=1")
	if diff := cmp.Diff(emulator.Output(t, dir, "cat", "SHA256SUMS"), emulator.Output(t, again, "cat", "SHA256SUMS")); diff != "" {
		t.Errorf("two builds of one commit differ (-first +second):\n%s", diff)
	}
	for _, check := range []struct{ script, want string }{
		{"sha256sum --check SHA256SUMS | grep -c OK", "9"},
		{`grep -c '"name": "gvisor.dev/gvisor"' *.cdx.json`, "2"}, // the older sentry has its own version
		{"dpkg-deb --extract *.deb deb; grep -m1 -o pkg:npm/react@ deb/usr/share/doc/cloister/THIRD-PARTY-NOTICES", "pkg:npm/react@"},
		{"find deb -type d ! -perm 755", ""},
		{"rpm -qlp *.rpm | grep -c THIRD-PARTY-NOTICES", "1"},
		{"for archive in *-linux-*.tar.gz *-darwin-*.tar.gz *-windows-*.tar.gz; do tar tf $archive; done | grep -c THIRD-PARTY-NOTICES", "3"},
		{"tar xf *-image.tar; tar xzf $(ls -S blobs/sha256/* | head -1); cmp usr/bin/cloister deb/usr/bin/cloister; ls usr/share/doc/cloister | wc -l", "3"},
		{"deb/usr/bin/cloister version | grep -c lacks || true", "0"},
		{"tar xOf *.tgz cloister/Chart.yaml | grep ^name:", "name: cloister"},
	} {
		if got := strings.TrimSpace(emulator.Output(t, dir, "sh", "-ec", check.script)); got != check.want {
			t.Errorf("%s: %q, want %q", check.script, got, check.want)
		}
	}
	runsSandbox(t, filepath.Join(dir, "deb/usr/bin/cloister"))
}

// TestSourceArchiveBuildsOffline builds a complete binary from the archive of `make dist`, without modules, git or npm.
func TestSourceArchiveBuildsOffline(t *testing.T) {
	harness.NeedRoot(t)
	dir := t.TempDir()
	emulator.Output(t, dir, "sh", "-ec", `git clone -q --shared "$0" clone; make -C clone dist; tar xf clone/bin/*-source.tar.gz
		mkdir broken; for tool in git npm node; do ln -s /bin/false broken/$tool; done
		PATH=$PWD/broken:$(go env GOROOT)/bin:$PATH GOTOOLCHAIN=local GOPROXY=off GOMODCACHE=$PWD/empty make -C cloister-* install DESTDIR=$PWD/root PREFIX=/usr`, harness.Root())
	program := filepath.Join(dir, "root/usr/bin/cloister")
	commit := strings.TrimSpace(emulator.Output(t, harness.Root(), "git", "rev-parse", "--short=12", "HEAD"))
	if out := emulator.Output(t, dir, program, "version"); strings.Contains(out, "lacks") || !strings.Contains(out, commit) {
		t.Errorf("cloister version: %q, want commit %s and all parts", out, commit)
	}
	emulator.Output(t, dir, "ls", "root/usr/lib/systemd/system/cloister.service", "root/usr/share/man/man1/cloister.1.gz")
	runsSandbox(t, program)
}
