package datadir

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// TestCoveredMounts runs again in a private mount namespace, where it mounts a file system below a directory and then covers its parent.
func TestCoveredMounts(t *testing.T) {
	const variable = "TEST_MOUNTS_DIR"
	dir := os.Getenv(variable) //nolint:forbidigo // set by the parent process
	if dir == "" {
		if os.Geteuid() != 0 && os.Getenv("REQUIRE_HOSTS") == "" { //nolint:forbidigo // the switch of all privileged tests
			t.Skip("mounting needs root")
		}
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env, cmd.SysProcAttr = append(os.Environ(), variable+"="+t.TempDir()), &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	node := filepath.Join(dir, "node")
	for _, step := range []struct {
		mount string
		want  error
	}{
		{filepath.Join(node, "volumes"), errdefs.ErrConflict},
		{dir, nil},
		{node, nil},
		{filepath.Join(node, "volumes"), errdefs.ErrConflict},
	} {
		if err := errors.Join(os.MkdirAll(step.mount, 0o700), syscall.Mount("tmpfs", step.mount, "tmpfs", 0, "")); err != nil {
			t.Fatal(err)
		}
		if err := CheckNoMountsBelow(node); !errors.Is(err, step.want) {
			t.Errorf("after a mount at %s: got %v, want %v", step.mount, err, step.want)
		}
	}
}
