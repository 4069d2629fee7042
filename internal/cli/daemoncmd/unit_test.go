package daemoncmd

import (
	"io"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// fullXFS returns a full data directory with a spare file, which fallocate creates from its arguments.
func fullXFS(t *testing.T, spare string) string {
	t.Helper()
	if os.Geteuid() != 0 && os.Getenv("REQUIRE_HOSTS") != "1" { //nolint:forbidigo // the switch of the tests themselves
		t.Skip("this test needs root")
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `truncate -s 300M image; mkfs.xfs -q image; mkdir d; mount -o loop image d; cd d
		mkdir -p node server/store; touch filler server/store/spare; fallocate -l 16M $0
		at=0; for n in 16777216 1048576 65536 4096; do while fallocate -o $at -l $n filler; do at=$((at+n)); done; done`, spare)
	cmd.Dir = t.TempDir()
	t.Cleanup(func() { _ = unix.Unmount(cmd.Dir+"/d", unix.MNT_DETACH) })
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return cmd.Dir + "/d"
}

func TestUnitOnFullDisk(t *testing.T) {
	for role, spare := range map[string]string{"node": "node/spare", "server": "--keep-size server/store/spare"} {
		t.Run(role, func(t *testing.T) {
			dir, bin := fullXFS(t, spare), t.TempDir()
			if err := os.Symlink("/bin/true", bin+"/systemctl"); err != nil {
				t.Fatal(err)
			}
			t.Setenv("PATH", bin)
			dc := commands{&command.App{}}
			dc.Err = io.Discard
			if err := dc.startUnit(t.Context(), "test.service", dir, invocation{}); err != nil {
				t.Error(err)
			}
		})
	}
}
