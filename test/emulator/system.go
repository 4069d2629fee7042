package emulator

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// System makes a directory with the files of Debian packages and all that they need. Nothing of them has run: what a package sets up when it is installed
// is missing. The packages are downloaded into the user's cache, once.
func System(tb testing.TB, root string, packages ...string) {
	tb.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		tb.Fatal(err)
	}
	defer harness.Lock(tb, "system-packages")()
	archives, work := filepath.Join(cache, "cloister", "debs", "system"), tb.TempDir()
	MakeDir(tb, filepath.Join(archives, "partial"))
	none := filepath.Join(work, "status") // without it, apt leaves out what this machine has installed
	if err := os.WriteFile(none, nil, 0o600); err != nil {
		tb.Fatal(err)
	}
	args := []string{
		"-o", "Dir::State::status=" + none, "-o", "Dir::Cache::archives=" + archives, "-o", "APT::Sandbox::User=root", "-o", "Debug::NoLocking=1",
		"-qq", "--yes", "--no-install-recommends", "install",
	}
	args = append(args, packages...)
	Output(tb, work, "apt-get", append([]string{"--download-only"}, args...)...)
	for _, dir := range []string{"bin", "sbin", "lib", "lib64"} {
		MakeDir(tb, filepath.Join(root, "usr", dir))
		if err := os.Symlink("usr/"+dir, filepath.Join(root, dir)); err != nil {
			tb.Fatal(err)
		}
	}
	list := Output(tb, work, "apt-get", append(args, "--print-uris", "-o", "Dir::Cache::archives="+work)...) // where there are none, so that all are listed
	for line := range strings.Lines(list) {
		if f := strings.Fields(line); len(f) > 1 { // 'URL' FILE SIZE HASH
			Output(tb, work, "sh", "-c", `dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"`, filepath.Join(archives, f[1]), root)
		}
	}
}

// LinkedSystem returns a directory as System makes it, for packages that take long to unpack. Its files are hard links into the user's cache:
// add and replace files there, and write to none that it came with.
func LinkedSystem(tb testing.TB, packages ...string) string {
	tb.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		tb.Fatal(err)
	}
	systems := MakeDir(tb, filepath.Join(cache, "cloister", "systems"))
	work, err := os.MkdirTemp(systems, ".used-") //nolint:usetesting // on the disk of the cache
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = os.RemoveAll(work) }) // it is nobody's
	root, unpacked := filepath.Join(work, "root"), filepath.Join(systems, fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, packages))))
	defer harness.Lock(tb, "system/"+filepath.Base(unpacked))()
	if _, err := os.Stat(unpacked); err != nil {
		System(tb, root, packages...)
		Output(tb, work, "mv", "-T", root, unpacked)
	}
	Output(tb, work, "cp", "-al", unpacked, root)
	return root
}
