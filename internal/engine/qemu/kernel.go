package qemu

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine/qemu/boot"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// bootFiles are the paths of the kernel and the initramfs.
type bootFiles struct{ kernel, initramfs string }

// requiredModules returns the kernel modules that a VM needs for its disks and network.
func requiredModules() []string {
	return []string{"virtio_pci", "virtio_blk", "virtio_net", "virtio_rng", "erofs", "ext4", "overlay", "tcp_diag"}
}

// prepareBootFiles stores a kernel and its initramfs where QEMU's user can read them. Running guests may have booted from other files.
func (e *Engine) prepareBootFiles() (bootFiles, error) {
	var u unix.Utsname
	_ = unix.Uname(&u) // cannot fail with a valid pointer
	k, err := boot.Find(e.cfg.Kernels, unix.ByteSliceToString(u.Release[:]), requiredModules()...)
	if errors.Is(err, fs.ErrNotExist) {
		return bootFiles{}, errdefs.Unsupportedf("sandboxes in VMs need a kernel and its modules below %s, such as those of the package linux-image-cloud-amd64: %v",
			e.cfg.Kernels, err)
	}
	if err != nil {
		return bootFiles{}, fmt.Errorf("find a kernel for guests: %w", err)
	}
	program, err := e.cfg.InitBinary()
	if err != nil {
		return bootFiles{}, err
	}
	var first bytes.Buffer
	if err := k.WriteInitramfs(&first, program, requiredModules()...); err != nil {
		return bootFiles{}, fmt.Errorf("build the initramfs: %w", err)
	}
	kernel, err := os.ReadFile(k.Image)
	if err != nil {
		return bootFiles{}, fmt.Errorf("read kernel: %w", err)
	}
	var out bootFiles
	for _, f := range []struct {
		to      *string
		content []byte
	}{{&out.kernel, kernel}, {&out.initramfs, first.Bytes()}} {
		if *f.to, err = e.storeBootFile(f.content); err != nil {
			return bootFiles{}, err
		}
	}
	return out, nil
}

// storeBootFile stores a boot file under its SHA-256 digest.
func (e *Engine) storeBootFile(content []byte) (string, error) {
	sum := sha256.Sum256(content)
	path := filepath.Join(e.cfg.Root, bootDir, hex.EncodeToString(sum[:]))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	const everybody = 0o444
	return path, durable.Write(path, content, everybody)
}
