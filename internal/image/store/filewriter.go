package store

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	cloneBuffer = 1 << 20
	// flushEvery is the number of bytes after which writeback is started, which shortens the final sync.
	flushEvery = 16 << 20
)

// FileWriter hashes an image or layer while writing it. It shares blocks with other images if the file system supports reflinks.
type FileWriter struct {
	file  *os.File
	sum   hash.Hash
	at    int64
	claim diskclaim.Claim
	// unhashed means that the file's SHA-256 is not needed.
	unhashed bool
	// flushed is the offset up to which writeback has been started.
	flushed int64
	// copies means that the file system does not support reflinks.
	copies bool
	// shared is the number of reflinked bytes.
	shared int64
	buf    []byte
}

// NewFileWriter returns a writer to the start of a file. claim admits the writes, and may be nil.
func NewFileWriter(f *os.File, claim diskclaim.Claim) *FileWriter {
	return &FileWriter{file: f, sum: sha256.New(), claim: claim}
}

// Size returns the number of bytes written.
func (o *FileWriter) Size() int64 { return o.at }

// Digest returns the digest of everything written so far.
func (o *FileWriter) Digest() string { return "sha256:" + hex.EncodeToString(o.sum.Sum(nil)) }

// Write implements io.Writer. Blocks of zeros become holes.
func (o *FileWriter) Write(p []byte) (int, error) {
	if o.claim != nil {
		if err := o.claim.Use(int64(len(p))); err != nil {
			return 0, err
		}
	}
	n, err := sparse.WriteAt(o.file, p, o.at)
	o.at += int64(n)
	if !o.unhashed {
		_, _ = o.sum.Write(p[:n])
	}
	if o.at-o.flushed >= flushEvery {
		// This is only a hint. Sync reports write errors.
		_ = unix.SyncFileRange(int(o.file.Fd()), o.flushed, o.at-o.flushed, unix.SYNC_FILE_RANGE_WRITE)
		o.flushed = o.at
	}
	return n, err
}

// Clone implements erofs.Cloner. It falls back to copying.
func (o *FileWriter) Clone(ctx context.Context, src *os.File, off, size int64) error {
	if !o.share(src, off, size) {
		return o.read(ctx, src, off, size, func(p []byte) error {
			_, err := o.Write(p)
			return err
		})
	}
	o.at += size
	o.shared += size
	if o.unhashed {
		return nil
	}
	return o.read(ctx, src, off, size, func(p []byte) error {
		_, err := o.sum.Write(p)
		return err
	})
}

// Flush sets the file's final length and syncs it.
func (o *FileWriter) Flush() error {
	if err := o.file.Truncate(o.at); err != nil { // the file may end in a hole
		return err
	}
	return o.file.Sync()
}

func (o *FileWriter) share(src *os.File, off, size int64) bool {
	if o.copies {
		return false
	}
	err := sparse.Reflink(o.file, o.at, src, off, size)
	o.copies = err != nil
	return err == nil
}

// read passes a range of another file to see, in chunks.
func (o *FileWriter) read(ctx context.Context, src *os.File, off, size int64, see func([]byte) error) error {
	if o.buf == nil {
		o.buf = make([]byte, cloneBuffer)
	}
	for end := off + size; off < end; {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		n, err := src.ReadAt(o.buf[:min(cloneBuffer, end-off)], off)
		if n == 0 {
			return fmt.Errorf("read %s at %d: %w", src.Name(), off, errors.Join(err, io.ErrUnexpectedEOF))
		}
		if err := see(o.buf[:n]); err != nil {
			return err
		}
		off += int64(n)
	}
	return nil
}
