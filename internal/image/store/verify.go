package store

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// verifyBytes is the size of a verifier's reads.
const verifyBytes = 4 * maxChunk

// Verify hashes an image's file and returns ErrConflict if it does not match the digest.
func (s *Store) Verify(ctx context.Context, digest string) error {
	img, f, err := s.Open(ctx, digest)
	if err != nil {
		return err
	}
	return errors.Join(s.verifyDigest(ctx, &img, f), f.Close())
}

func (s *Store) verifyDigest(ctx context.Context, img *Image, f *os.File) error {
	switch got, err := hashImage(ctx, f, img.Chunked); {
	case errors.Is(err, errdefs.ErrConflict):
		return s.markDamaged(ctx, img.Digest, f, "its metadata is invalid")
	case err != nil:
		return fmt.Errorf("verify image %s: %w", img.Digest, err)
	case got != img.Digest:
		return s.markDamaged(ctx, img.Digest, f, "its file hashes to "+got)
	}
	return nil
}

// hashImage reads a whole image and returns its digest.
func hashImage(ctx context.Context, f *os.File, chunked bool) (string, error) {
	if !chunked {
		return hashWholeFile(ctx, f)
	}
	list, err := listChunks(ctx, f, nil)
	return list.digest(), conflictIfInvalid(err)
}

// conflictIfInvalid treats unreadable metadata like a wrong digest.
func conflictIfInvalid(err error) error {
	if errors.Is(err, errdefs.ErrInvalid) {
		return errdefs.Conflictf("the image is damaged: %v", err)
	}
	return err
}

// checkImage is like Verify, but compares only checksums if the image has them.
func (s *Store) checkImage(ctx context.Context, digest string) error {
	img, f, err := s.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	if c := storedChunks(&img, f); c != nil {
		return s.CheckFile(ctx, c)
	}
	return s.verifyDigest(ctx, &img, f)
}

// CheckFile compares a whole file with its checksums. Errors: ErrConflict for damage.
func (s *Store) CheckFile(ctx context.Context, c *ChunkedFile) error {
	v := s.newVerifier()
	defer v.close()
	return v.check(ctx, c, Range{Bytes: c.Size()})
}

// verifier compares chunks with their checksums. With reflinks it bypasses the page cache, because a clone gets what the disk has.
type verifier struct {
	store *Store
	// buf is a mapping, because direct I/O needs aligned memory.
	buf []byte
	// direct has a second descriptor for each file, or nil.
	direct map[*os.File]*os.File
}

func (s *Store) newVerifier() *verifier { return &verifier{store: s, direct: map[*os.File]*os.File{}} }

func (v *verifier) close() {
	for _, f := range v.direct {
		_ = f.Close() // read-only
	}
	if v.buf != nil {
		_ = unix.Munmap(v.buf) // it is a valid mapping
	}
}

// check verifies a range of whole chunks, and marks a damaged image. Errors: ErrConflict for damage.
func (v *verifier) check(ctx context.Context, c *ChunkedFile, r Range) error {
	list, err := c.Slice(r.Off, r.Bytes)
	if err != nil {
		return err
	}
	for i, at := 0, r.Off; i < list.len(); {
		end, size := i+1, list.at(i).bytes()
		for ; end < list.len() && size+list.at(end).bytes() <= verifyBytes; end++ {
			size += list.at(end).bytes()
		}
		data, err := v.read(c.file, at, size)
		if err := errors.Join(err, context.Cause(ctx)); err != nil {
			return fmt.Errorf("verify %s: %w", c.file.Name(), err)
		}
		for ; i < end; i++ {
			id := list.at(i)
			if !id.matches(data[:id.bytes()]) {
				return v.damage(ctx, c, at)
			}
			data, at = data[id.bytes():], at+id.bytes()
		}
	}
	return nil
}

func (v *verifier) damage(ctx context.Context, c *ChunkedFile, at int64) error {
	why := fmt.Sprintf("the chunk at offset %d does not match its checksum", at)
	if c.image == "" {
		return errdefs.Conflictf("%s", why)
	}
	return v.store.markDamaged(ctx, c.image, c.file, why)
}

func (v *verifier) read(f *os.File, at, size int64) (data []byte, err error) {
	if size > verifyBytes {
		return nil, fmt.Errorf("a chunk has %d bytes", size)
	}
	if v.buf == nil {
		if v.buf, err = unix.Mmap(-1, 0, verifyBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS); err != nil {
			return nil, err
		}
		_ = unix.Madvise(v.buf, unix.MADV_HUGEPAGE) // fewer pages to pin for each read
	}
	if _, tried := v.direct[f]; !tried {
		if v.direct[f] = nil; v.store.HasReflinks() {
			v.direct[f], _ = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), os.O_RDONLY|unix.O_DIRECT, 0) // not every file system supports it
		}
	}
	if direct := v.direct[f]; direct != nil {
		if _, err = direct.ReadAt(v.buf[:size], at); !errors.Is(err, unix.EINVAL) {
			return v.buf[:size], err
		}
	}
	_, err = f.ReadAt(v.buf[:size], at)
	return v.buf[:size], err
}
