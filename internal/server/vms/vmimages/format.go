package vmimages

import (
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/qcow2"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	// sectorBytes is the sector size. The size of a raw disk is a multiple of it.
	sectorBytes = 512
	// maxUnpacked limits the size of a decompressed file, in bytes.
	maxUnpacked = 256 << 30
	// maxLayers limits nested compression, archiving and conversion, such as a VMDK in a gzipped tar archive.
	maxLayers = 3
	// copyBytes is the size of the chunks for which space is reserved.
	copyBytes = 1 << 20
	// maxWindow limits the memory that decompression may use. `xz -9` needs 64 MiB, and `zstd --long` 128 MiB.
	maxWindow = 128 << 20
	// maxUnpacking limits how many files are decompressed or converted concurrently. Others wait.
	maxUnpacking = 2
)

// kind is a file type that is recognized by its magic bytes.
type kind struct {
	magic, name string
	// at is the offset of the magic bytes in the first sector.
	at int
	// unpack returns the content of the file. It is nil for a foreign disk format, which qemu-img knows as format.
	unpack func(f *os.File, size int64) (io.Reader, error)
	format string
}

func kinds() []kind {
	return []kind{
		{magic: "\x1f\x8b", name: "gzip", unpack: func(f *os.File, _ int64) (io.Reader, error) { return gzip.NewReader(f) }},
		{magic: "\xfd7zXZ", name: "xz", unpack: func(f *os.File, _ int64) (io.Reader, error) { return xz.NewReader(f, maxWindow) }},
		{magic: "BZh", name: "bzip2", unpack: func(f *os.File, _ int64) (io.Reader, error) { return bzip2.NewReader(f), nil }},
		{magic: "\x28\xb5\x2f\xfd", name: "zstd", unpack: func(f *os.File, _ int64) (io.Reader, error) {
			return zstd.NewReader(f, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
		}},
		{magic: "PK\x03\x04", name: "zip", unpack: unzip},
		{magic: "KDMV", name: "a VMware disk", format: "vmdk"},
		{magic: "<<< ", name: "a VirtualBox disk", format: "vdi"},
		{magic: "conectix", name: "a Virtual PC disk", format: "vpc"},
		{magic: "vhdxfile", name: "a Hyper-V disk", format: "vhdx"},
		{magic: "ustar", at: 257, name: "tar", unpack: untar},
	}
}

// plain unpacks and converts a file until it is qcow2 or raw. It returns the original path, or a temporary file that drop deletes.
func (im *Manager) plain(ctx context.Context, path string, space *scratch) (plain string, drop func(), err error) {
	var made []string
	drop = func() {
		for _, p := range made {
			_ = os.Remove(p) // the next server start retries
		}
	}
	for {
		k, err := kindOf(path)
		if err != nil || k == nil {
			return path, drop, err
		}
		if len(made) == maxLayers {
			return "", drop, errdefs.Invalidf("the file has more than %d layers of compression or archiving", maxLayers)
		}
		next, err := os.CreateTemp(im.cfg.Dir, workPrefix)
		if err != nil {
			return "", drop, err
		}
		made = append(made, next.Name())
		if err := errors.Join(im.extract(ctx, k, path, next, space), next.Close()); err != nil {
			return "", drop, err
		}
		path = next.Name()
	}
}

// extract decompresses or converts one layer of a file.
func (im *Manager) extract(ctx context.Context, k *kind, path string, to *os.File, space *scratch) error {
	if err := im.unpacking.Acquire(ctx, 1); err != nil {
		return err
	}
	defer im.unpacking.Release(1)
	switch {
	case k.unpack != nil:
		return unpack(ctx, k, path, to, space)
	case im.cfg.Convert == nil:
		return errdefs.Unsupportedf("the file is %s; convert it with `qemu-img convert -O qcow2 FILE disk.qcow2`", k.name)
	}
	return space.convert(ctx, path, k.format, to)
}

// kindOf returns the type of a file, or nil if the file is qcow2, raw or unrecognized.
func kindOf(path string) (*kind, error) {
	f, err := os.Open(path) //nolint:gosec // named by the server
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // nothing was written
	start := make([]byte, sectorBytes)
	_, err = io.ReadFull(f, start)
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, io.EOF) {
		return nil, err
	}
	for _, k := range kinds() {
		if bytes.HasPrefix(start[k.at:], []byte(k.magic)) {
			if k.format == "vdi" {
				return &k, checkVDI(f, start)
			}
			return &k, nil
		}
	}
	return nil, nil //nolint:nilnil // nil means no known type
}

// checkVDI rejects a VDI file that has fewer blocks than its header declares. qemu-img would read the missing blocks as zeros.
func checkVDI(f *os.File, head []byte) error {
	const dataAt, blockBytes, blocksUsed = 0x158, 0x178, 0x184
	field := func(at int) int64 { return int64(binary.LittleEndian.Uint32(head[at:])) }
	info, err := f.Stat()
	if err == nil && field(blocksUsed) > 0 && (info.Size()-field(dataAt))/field(blocksUsed) < field(blockBytes) {
		err = errdefs.Invalidf("the file is a truncated VirtualBox disk")
	}
	return err
}

func unpack(ctx context.Context, k *kind, path string, to *os.File, space *scratch) error {
	f, err := os.Open(path) //nolint:gosec // named by the server
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	info, err := f.Stat()
	if err != nil {
		return err
	}
	from, err := k.unpack(f, info.Size())
	if err == nil {
		err = writeReserved(contextReader{ctx, from}, to, space)
	}
	if errors.Is(err, xz.ErrMemlimit) || errors.Is(err, zstd.ErrWindowSizeExceeded) {
		return errdefs.Invalidf("unpack %s: the file needs more than %d MiB of memory to decompress; decompress it first", k.name, maxWindow>>20)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, xz.ErrBuf) {
		return errdefs.Invalidf("unpack %s: the file is truncated", k.name)
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, errdefs.ErrInvalid) && !errors.Is(err, errdefs.ErrExhausted) {
		err = errdefs.Invalidf("unpack %s: %v", k.name, err)
	}
	return err
}

// writeReserved copies a stream to a sparse file, and reserves the space for each chunk that is not all zeros.
func writeReserved(from io.Reader, to *os.File, space *scratch) error {
	w, buf, zeros := &sparse.Writer{File: to}, make([]byte, copyBytes), make([]byte, copyBytes)
	for at := int64(0); ; {
		n, err := fill(from, buf)
		if !bytes.Equal(buf[:n], zeros[:n]) {
			if err := space.take(int64(n)); err != nil {
				return err
			}
		}
		if _, err := w.Write(buf[:n]); err != nil {
			return err
		}
		at += int64(n)
		switch {
		case errors.Is(err, io.EOF):
			return w.End()
		case err != nil:
			return err
		case at > maxUnpacked:
			return errdefs.Invalidf("the unpacked file is larger than %d GiB", maxUnpacked>>30)
		}
	}
}

// fill is like io.ReadFull but returns the reader's own error, so io.ErrUnexpectedEOF always means a truncated stream.
func fill(from io.Reader, buf []byte) (n int, err error) {
	for n < len(buf) && err == nil {
		var more int
		more, err = from.Read(buf[n:])
		n += more
	}
	return n, err
}

// formatOf returns the format and the virtual size of a qcow2 or raw file. Errors: ErrInvalid for any other file.
func formatOf(f io.ReaderAt, size int64) (types.DiskFormat, int64, error) {
	start := make([]byte, 32)
	n, err := f.ReadAt(start, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return "", 0, err
	}
	if start = start[:n]; qcow2.Is(start) {
		h, err := qcow2.Read(f, size)
		if err == nil {
			err = qcow2.CheckComplete(f, size)
		}
		if errors.Is(err, qcow2.ErrUnusable) {
			err = errdefs.Invalidf("%v", err)
		}
		return types.DiskQCOW2, h.DiskBytes, err
	}
	for begin, what := range map[string]string{"# Disk DescriptorFile": "a VMware disk descriptor without its data", "\x7fELF": "an executable"} {
		if bytes.HasPrefix(start, []byte(begin)) {
			return "", 0, errdefs.Invalidf("the file is %s; expected a complete disk image", what)
		}
	}
	if bytes.HasPrefix(start, []byte("QED\x00")) {
		return "", 0, errdefs.Invalidf("the file is a QED disk; convert it with `qemu-img convert -O qcow2 FILE disk.qcow2`")
	}
	if size < sectorBytes || size%sectorBytes != 0 {
		return "", 0, errdefs.Invalidf("the file is not a disk image: its format is unknown, and the size of a raw disk must be a multiple of %d bytes, not %d", sectorBytes, size)
	}
	return types.DiskRaw, size, nil
}
