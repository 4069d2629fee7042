package vmm

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
	"github.com/cloister-dev/cloister/internal/image/generalize"
)

// The limits for e2fsprogs, which read a file system that the guest controls.
const (
	fsToolsTimeout = 15 * time.Minute
	fsToolMemory   = "--as=1073741824"
)

// generalize removes a VM's identity from a raw copy of its disk, and passes the result to read as a qcow2 file.
func (ms *Manager) generalize(ctx context.Context, raw *os.File, read func(*os.File) error) (err error) {
	f, err := os.CreateTemp(ms.cfg.Dir, ".flat-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	info, err := raw.Stat()
	if err := errors.Join(err, f.Chown(jail.Nobody, jail.Nobody)); err != nil {
		return err
	}
	if err := generalize.Disk(ctx, raw, f, ms.fsTool(f.Name(), info.Size())); errors.Is(err, generalize.ErrUnchanged) {
		return errdefs.Conflictf("the disk cannot become an image, because %v; for an exact copy with its secrets, use `cloister vm export` and `cloister image add`", err)
	} else if err != nil {
		return err
	}
	if err := Converter(filepath.Join(ms.cfg.Dir, rootDir))(ctx, raw.Name(), string(types.DiskRaw), f.Name(), 0); err != nil {
		return err
	}
	_, err = f.Seek(0, io.SeekStart)
	if err := errors.Join(err, raw.Truncate(0)); err != nil {
		return err
	}
	return read(f)
}

// fsTool runs e2fsprogs in a jail that contains one file. All runs share one timeout.
func (ms *Manager) fsTool(file string, maxBytes int64) generalize.Tool {
	deadline := time.Now().Add(fsToolsTimeout)
	return func(ctx context.Context, input, name string, args ...string) (string, int, error) {
		program, err := findProgram("e2fsprogs", name, "/usr/sbin/"+name)
		if err != nil {
			return "", 0, err
		}
		fd, err := unix.MemfdCreate("input", unix.MFD_CLOEXEC)
		if err != nil {
			return "", 0, err
		}
		spec := ms.toolJail("/usr/bin/prlimit", slices.Concat([]string{fsToolMemory, "--", program}, args, []string{"/disk"})...)
		spec.Input, spec.Binds, spec.MaxFileBytes = os.NewFile(uintptr(fd), "input"), []jail.Bind{{From: file, At: "/disk", Writable: true}}, maxBytes
		defer func() { _ = spec.Input.Close() }() // it is read by then
		if _, err := spec.Input.WriteAt([]byte(input), 0); err != nil {
			return "", 0, err
		}
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		out, err := runTool(ctx, spec)
		if status, ok := errors.AsType[*exitError](err); ok {
			return string(out), status.code, nil
		}
		return string(out), 0, err
	}
}
