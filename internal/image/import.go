package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	// partialAge is how long an abandoned partial download is retained.
	partialAge = time.Hour
	// spareBytes is the disk space that an import must leave free.
	spareBytes = 64 << 20
	// copyBytes is the size of the copy buffer. flushBytes is the number of bytes after which writeback is started.
	copyBytes  = 1 << 20
	flushBytes = 8 << 20
	// MaxRecord is the size limit of an image's record, in bytes.
	MaxRecord = maxRecord
)

func (s *Store) partialDir() string { return filepath.Join(s.cfg.Dir, "partial") }

// ParseRecord parses an image record received from another store.
func ParseRecord(raw []byte) (Image, error) {
	var img Image
	if err := json.Unmarshal(raw, &img); err != nil {
		return Image{}, errdefs.Invalidf("parse image record: %v", err)
	}
	if hexed, ok := strings.CutPrefix(img.Digest, "sha256:"); !ok || !isHexDigest(hexed) {
		return Image{}, errdefs.Invalidf("image record has invalid digest %.128q", img.Digest)
	}
	if img.Bytes <= 0 {
		return Image{}, errdefs.Invalidf("image %s has %d bytes: the size must be positive", img.Digest, img.Bytes)
	}
	return img, nil
}

// Open returns an image and its open file, which stays readable if the image is removed.
func (s *Store) Open(ctx context.Context, digest string) (Image, *os.File, error) {
	img, err := s.Get(ctx, digest)
	if err != nil {
		return Image{}, nil, err
	}
	dir, err := s.dirOf(digest)
	if err != nil {
		return Image{}, nil, err
	}
	f, err := os.Open(filepath.Join(dir, rootfsFile)) //nolint:gosec // a file of the store's own
	if err != nil {
		return Image{}, nil, fmt.Errorf("open image %s: %w", digest, err)
	}
	return img, f, nil
}

// Import is a resumable download of an image from another store. Received data survives an interruption, and the next import of the same
// image continues from there. It is not safe for concurrent use.
type Import struct {
	store  *Store
	digest string
	dir    string
	file   *os.File
	sum    hash.Hash
	have   int64
	done   bool
}

// Import starts or resumes the import of an image, and hashes the data received so far. Errors: ErrInvalid for a malformed digest,
// ErrConflict if the image is already being imported.
func (s *Store) Import(ctx context.Context, digest string) (*Import, error) {
	if _, err := s.dirOf(digest); err != nil {
		return nil, err
	}
	hexed, _ := strings.CutPrefix(digest, "sha256:")
	s.mu.Lock()
	taken := s.importing[digest]
	s.importing[digest] = true
	s.mu.Unlock()
	if taken {
		return nil, errdefs.Conflictf("image %s is already being fetched", digest)
	}
	im := &Import{store: s, digest: digest, dir: filepath.Join(s.partialDir(), hexed)}
	if err := im.open(ctx); err != nil {
		im.Close()
		return nil, fmt.Errorf("fetch image %s: %w", digest, unavailableIfFull(err))
	}
	return im, nil
}

func (im *Import) open(ctx context.Context) error {
	if err := os.MkdirAll(im.dir, 0o700); err != nil {
		return err
	}
	var err error
	im.file, err = os.OpenFile(filepath.Join(im.dir, rootfsFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	im.sum = sha256.New()
	im.have, err = io.Copy(im.sum, &cancelReader{ctx: ctx, r: im.file})
	return err
}

// Have returns the number of bytes received so far.
func (im *Import) Have() int64 { return im.have }

// Receive reads the rest of the image, up to the size in record, and returns the number of bytes read. Errors: ErrUnavailable if the stream
// is interrupted or the disk is full.
func (im *Import) Receive(ctx context.Context, record *Image, r io.Reader) (moved int64, err error) {
	if err := im.checkRecord(record); err != nil {
		return 0, err
	}
	buf := make([]byte, copyBytes)
	for flushed := im.have; im.have < record.Bytes; {
		if ctx.Err() != nil {
			return moved, fmt.Errorf("fetch image %s: %w", im.digest, context.Cause(ctx))
		}
		n, err := io.ReadFull(r, buf[:min(copyBytes, record.Bytes-im.have)])
		_, _ = im.sum.Write(buf[:n]) // never fails
		if _, werr := im.file.WriteAt(buf[:n], im.have); werr != nil {
			return moved, fmt.Errorf("fetch image %s: %w", im.digest, unavailableIfFull(werr))
		}
		im.have += int64(n)
		moved += int64(n)
		if err != nil {
			return moved, fmt.Errorf("fetch image %s: %w: the stream was interrupted: %w", im.digest, errdefs.ErrUnavailable, err)
		}
		if im.have-flushed >= flushBytes {
			// This is only an optimization: it shortens the final sync.
			_ = unix.SyncFileRange(int(im.file.Fd()), flushed, im.have-flushed, unix.SYNC_FILE_RANGE_WRITE)
			flushed = im.have
		}
	}
	return moved, nil
}

// checkRecord rejects a record that does not match the import, or an image that does not fit on the disk.
func (im *Import) checkRecord(record *Image) error {
	if record.Digest != im.digest {
		return errdefs.Invalidf("requested image %s but received %s", im.digest, record.Digest)
	}
	if had := im.have; had > record.Bytes {
		im.have = 0
		im.sum.Reset()
		if err := im.file.Truncate(0); err != nil {
			return fmt.Errorf("fetch image %s: %w", im.digest, err)
		}
		return errdefs.Conflictf("image %s has %d bytes, but its partial download had %d and was discarded", im.digest, record.Bytes, had)
	}
	if grow := im.store.cfg.GrowDisk; grow != nil {
		grow(im.dir, record.Bytes-im.have+spareBytes)
	}
	var st unix.Statfs_t
	if err := unix.Statfs(im.dir, &st); err != nil {
		return fmt.Errorf("fetch image %s: %w", im.digest, err)
	}
	if free := int64(st.Bavail) * st.Bsize; free < record.Bytes-im.have+spareBytes { //nolint:gosec // far below 2^63
		return fmt.Errorf("%w: the disk has %d MiB left: image %s needs %d MiB, and %d MiB must stay free: %w", errdefs.ErrUnavailable,
			free>>20, im.digest, (record.Bytes-im.have)>>20, spareBytes>>20, unix.ENOSPC)
	}
	return nil
}

// Commit verifies the digest and atomically moves the image into the cache. Errors: ErrConflict if the digest does not match. After any
// error the partial data is deleted.
func (im *Import) Commit(record *Image) (Image, error) {
	img, err := im.commit(record)
	if derr := im.Discard(); err == nil {
		err = derr
	}
	if err != nil {
		return Image{}, fmt.Errorf("store image %s: %w", im.digest, unavailableIfFull(err))
	}
	return img, nil
}

func (im *Import) commit(record *Image) (Image, error) {
	if got := "sha256:" + hex.EncodeToString(im.sum.Sum(nil)); got != im.digest {
		return Image{}, errdefs.Conflictf("the received data has digest %s", got)
	}
	to, err := im.store.dirOf(im.digest)
	if err != nil {
		return Image{}, err
	}
	img := *record
	img.Fetched = true
	raw, err := json.MarshalIndent(img, "", "  ")
	if err != nil {
		return Image{}, err
	}
	if len(raw) >= maxRecord {
		return Image{}, errdefs.Invalidf("its record has %d bytes: less than %d are allowed", len(raw), maxRecord)
	}
	if err := errors.Join(im.file.Sync(), im.file.Chmod(0o444)); err != nil {
		return Image{}, err
	}
	if err := durable.Write(filepath.Join(im.dir, recordFile), append(raw, '\n'), 0o600); err != nil {
		return Image{}, err
	}
	if err := moveSynced(im.dir, to); err != nil {
		if old, gerr := im.store.Get(context.Background(), im.digest); gerr == nil {
			return old, nil // it was built meanwhile
		}
		return Image{}, err
	}
	return img, nil
}

// Close stops the import and retains its data for the next one. After Commit it does nothing.
func (im *Import) Close() {
	if im.done {
		return
	}
	im.done = true
	if im.file != nil {
		_ = im.file.Close() // the next import hashes the data again
	}
	im.store.mu.Lock()
	defer im.store.mu.Unlock()
	delete(im.store.importing, im.digest)
}

// Discard stops the import and deletes its data. After Commit it does nothing.
func (im *Import) Discard() error {
	if im.done {
		return nil
	}
	err := os.RemoveAll(im.dir)
	im.Close()
	if err != nil {
		return fmt.Errorf("delete partial image %s: %w", im.digest, err)
	}
	return nil
}

// SweepPartial deletes partial downloads that have been idle for an hour.
func (s *Store) SweepPartial(ctx context.Context) error {
	list, err := os.ReadDir(s.partialDir())
	if err != nil {
		return fmt.Errorf("sweep images: %w", err)
	}
	for _, e := range list {
		info, err := os.Stat(filepath.Join(s.partialDir(), e.Name(), rootfsFile))
		if err == nil && time.Since(info.ModTime()) < partialAge {
			continue
		}
		s.mu.Lock()
		busy := s.importing["sha256:"+e.Name()]
		s.mu.Unlock()
		if busy {
			continue
		}
		s.log.InfoContext(ctx, "partial image deleted", slog.String("name", e.Name()))
		if err := s.discard(filepath.Join(s.partialDir(), e.Name())); err != nil {
			return fmt.Errorf("sweep images: %w", err)
		}
	}
	return nil
}

// unavailableIfFull maps a full disk to ErrUnavailable, because another node may have space for the image.
func unavailableIfFull(err error) error {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fmt.Errorf("%w: the disk is full: %w", errdefs.ErrUnavailable, err)
	}
	return err
}
