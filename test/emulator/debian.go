package emulator

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine/qemu/boot"
	"github.com/cloister-dev/cloister/test/harness"
)

// NewDebian prepares a VM that boots a Debian release with its own kernel, systemd and the named packages. It returns the root directory
// for MakeDisk. The release is installed into the user's cache once.
func NewDebian(tb testing.TB, suite string, packages ...string) (m *Machine, root string) {
	tb.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		tb.Fatal(err)
	}
	include := strings.Join(append([]string{"linux-image-cloud-" + runtime.GOARCH, "systemd-sysv"}, packages...), ",")
	system := filepath.Join(MakeDir(tb, filepath.Join(cache, "cloister", "systems")), fmt.Sprintf("%s-%.8x", suite, sha256.Sum256([]byte(include))))
	defer harness.Lock(tb, "system/"+suite)()
	if _, err := os.Stat(system); err != nil {
		debs, partial := MakeDir(tb, filepath.Join(cache, "cloister", "debs", "host-"+suite)), system+".partial"
		Output(tb, ".", "rm", "-rf", "--one-file-system", partial)
		Output(tb, ".", "env", "INITRD=No", "debootstrap", "--variant=minbase", "--cache-dir="+debs, "--include="+include, suite, partial)
		Output(tb, ".", "mv", "-T", partial, system)
	}
	kernel, err := boot.Find(system, "")
	if err != nil {
		tb.Fatalf("%v: delete %s to install it again", err, system)
	}
	m = newMachine(tb, runtime.GOARCH, kernel, []string{"ext4", "virtio_net"})
	Output(tb, ".", "cp", "-a", system, m.File("root"))
	return m, m.File("root")
}
