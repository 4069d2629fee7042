package volume

import (
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/internal/node/volume/netfs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// A process that starts in a new mount namespace, as many services do, gets a copy of each volume's mount.
func TestOtherMountNamespaceDoesNotPinDisk(t *testing.T) {
	needRoot(t)
	k := newTestManager(t)
	t.Cleanup(func() { succeed(t, Unmount(k.cfg.Dir)) })
	resized, _ := k.sized(t, 32<<20, "")
	_, files := k.sized(t, 32<<20, "")
	service := exec.CommandContext(t.Context(), "sleep", "600")
	service.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	succeed(t, service.Start())
	t.Cleanup(func() { _ = service.Wait() })

	if _, err := k.ResizeVolume(t.Context(), &agentv1.ResizeVolumeRequest{VolumeId: resized, SizeBytes: 64 << 20}); err != nil {
		t.Errorf("resize: %v", err)
	}
	succeed(t, Unmount(k.cfg.Dir))
	if !netfs.AwaitDetach(t.Context(), filepath.Join(filepath.Dir(files), diskFile)) {
		t.Error("the disk still has a loop device after Unmount, which keeps the node's file system busy")
	}
	succeed(t, k.mountDisk(t.Context(), filepath.Dir(files)))
}
