package vmm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
)

// Converter returns a function that converts disk images to qcow2. root is an empty directory for the jail, and is created if necessary.
func Converter(root string) func(ctx context.Context, from, format, to string, maxBytes int64) error {
	return func(ctx context.Context, from, format, to string, maxBytes int64) error {
		program, err := findImageTool()
		if err != nil {
			return fmt.Errorf("read a disk in the format %s: %w on the server, or convert it with `qemu-img convert -O qcow2 FILE disk.qcow2`", format, err)
		}
		if err := errors.Join(os.MkdirAll(root, dirMode), os.Chmod(from, 0o444), os.Chown(to, jail.Nobody, jail.Nobody)); err != nil { //nolint:gosec // their directories block other users
			return err
		}
		spec := &jail.Spec{
			Root: root, Program: program, FileTool: true, Args: []string{"convert", "-q", "-f", format, "-O", "qcow2", "/from", "/to"}, MaxFileBytes: maxBytes,
			Binds: []jail.Bind{{From: from, At: "/from"}, {From: to, At: "/to", Writable: true}},
		}
		if format == "vmdk" { // a conversion would silently read zeros past the end of a truncated file
			check := *spec
			check.Args = []string{"check", "-q", "-f", format, "/from"}
			_, err = runTool(ctx, &check)
		}
		if err == nil {
			_, err = runTool(ctx, spec)
		}
		if err != nil {
			if _, refused := errors.AsType[*exitError](err); refused {
				return errdefs.Invalidf("read a disk in the format %s: %v", format, err)
			}
			return err
		}
		return os.Chown(to, 0, 0)
	}
}

// HeadReader returns a function that reads up to size bytes from the start of the disk in a qcow2 file. root is as for Converter.
// Errors: ErrUnsupported if qemu-img is not installed.
func HeadReader(root string) func(ctx context.Context, from string, size int) ([]byte, error) {
	return func(ctx context.Context, from string, size int) ([]byte, error) {
		program, err := findImageTool()
		if err := cmp.Or(err, os.MkdirAll(root, dirMode)); err != nil {
			return nil, err
		}
		to, err := os.CreateTemp(filepath.Dir(root), ".head-")
		if err != nil {
			return nil, err
		}
		defer func() { _, _ = to.Close(), os.Remove(to.Name()) }()                                     // it is read by then
		if err := errors.Join(os.Chmod(from, 0o444), to.Chown(jail.Nobody, jail.Nobody)); err != nil { //nolint:gosec // its directory blocks other users
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, toolTimeout)
		defer cancel()
		_, err = runTool(ctx, &jail.Spec{
			Root: root, Program: program, FileTool: true, Args: []string{"dd", "-f", "qcow2", "-O", "raw", "bs=" + strconv.Itoa(size), "count=1", "if=/from", "of=/to"},
			Binds: []jail.Bind{{From: from, At: "/from"}, {From: to.Name(), At: "/to", Writable: true}}, MaxFileBytes: int64(size),
		})
		if err != nil {
			return nil, err
		}
		return io.ReadAll(to)
	}
}
