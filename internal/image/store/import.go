package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

const (
	// partialAge is how long an abandoned partial download is retained.
	partialAge = time.Hour
	// spareBytes is the disk space that an import must leave free.
	spareBytes = 64 << 20
	// copyBytes is the size of the copy buffer.
	copyBytes = 1 << 20
)

// ParseRecord parses an image record received from another store.
func ParseRecord(raw []byte) (Image, error) {
	var img Image
	if err := json.Unmarshal(raw, &img); err != nil {
		return Image{}, errdefs.Invalidf("parse image record: %v", err)
	}
	if !IsDigest(img.Digest) {
		return Image{}, errdefs.Invalidf("image record has invalid digest %.128q", img.Digest)
	}
	if img.Bytes <= 0 {
		return Image{}, errdefs.Invalidf("image %s has %d bytes: the size must be positive", img.Digest, img.Bytes)
	}
	return img, nil
}

// Import is a resumable download of an image from another store. Received data survives an interruption, and the next import of the same
// image continues from there. It is not safe for concurrent use.
type Import struct {
	store  *Store
	digest string
	dir    string
	out    *FileWriter
	// seed is the related image that Reuse has chosen, and reused are its ranges in the order of the imported image.
	seed   *os.File
	reused []reusedRange
	done   bool
	// chunked is from the record that Seed received. known has the chunks from seeds by offset, which Commit does not read.
	chunked    bool
	seedChunks *ChunkedFile
	known      map[int64]chunkID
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
	im := &Import{store: s, digest: digest, dir: filepath.Join(s.partialDir(), hexed), known: map[int64]chunkID{}}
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
	f, err := os.OpenFile(filepath.Join(im.dir, rootfsFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	im.out = NewFileWriter(f, nil)
	im.out.at, err = io.Copy(im.out.sum, &cancelReader{ctx: ctx, r: f})
	return err
}

// Have returns the number of bytes received so far.
func (im *Import) Have() int64 { return im.out.at }

// Receive reads the rest of the image, up to the size in record, and returns the number of bytes read. After Reuse, r has only the ranges
// that Reuse returned. Errors: ErrUnavailable if the stream is interrupted or the disk is full.
func (im *Import) Receive(ctx context.Context, record *Image, r io.Reader) (moved int64, err error) {
	defer im.DropSeed()
	if err := im.checkRecord(record); err != nil {
		return 0, err
	}
	im.out.claim = diskclaim.From(ctx)
	if err := im.out.claim.Reserve(record.Bytes - im.out.at - im.sharedBytes()); err != nil {
		return 0, err
	}
	im.out.unhashed = im.out.unhashed || record.Chunked
	buf := make([]byte, copyBytes)
	for reused := im.reused; im.out.at < record.Bytes && err == nil; {
		end := record.Bytes
		if len(reused) > 0 {
			end = reused[0].at
		}
		switch {
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		case im.out.at == end:
			err = im.cloneSeed(ctx, reused[0])
			reused = reused[1:]
		default:
			n, rerr := io.ReadFull(r, buf[:min(copyBytes, end-im.out.at)])
			moved += int64(n)
			if _, err = im.out.Write(buf[:n]); err == nil && rerr != nil {
				err = fmt.Errorf("%w: the stream was interrupted: %w", errdefs.ErrUnavailable, rerr)
			}
		}
	}
	// The data may end in a hole, and the next import resumes at the file's size.
	if err = errors.Join(err, im.out.file.Truncate(im.out.at)); err != nil {
		return moved, fmt.Errorf("fetch image %s: %w", im.digest, unavailableIfFull(err))
	}
	return moved, nil
}

// checkRecord rejects a record that does not match the import, or an image that does not fit on the disk.
func (im *Import) checkRecord(record *Image) error {
	if record.Digest != im.digest {
		return errdefs.Invalidf("requested image %s but received %s", im.digest, record.Digest)
	}
	if had := im.out.at; had > record.Bytes {
		im.out = NewFileWriter(im.out.file, nil)
		clear(im.known)
		if err := im.out.file.Truncate(0); err != nil {
			return fmt.Errorf("fetch image %s: %w", im.digest, err)
		}
		return errdefs.Conflictf("image %s has %d bytes, but its partial download had %d and was discarded", im.digest, record.Bytes, had)
	}
	need := record.Bytes - im.out.at - im.sharedBytes()
	if disk := im.store.cfg.Disk; disk != nil {
		disk.Grow(im.dir, need+spareBytes)
	}
	free, err := hoststat.FreeBytes(im.dir)
	if err != nil {
		return fmt.Errorf("fetch image %s: %w", im.digest, err)
	}
	if free < need+spareBytes {
		return fmt.Errorf("%w: the disk has %d MiB left: image %s needs %d MiB, and %d MiB must stay free: %w", errdefs.ErrUnavailable,
			free>>20, im.digest, need>>20, spareBytes>>20, unix.ENOSPC)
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

// receivedDigest returns the digest of the received file, and stores the list of a chunked image.
func (im *Import) receivedDigest(record *Image) (string, error) {
	if record.Chunked != im.out.unhashed {
		return "", errdefs.Conflictf("the sources disagree on the kind of digest")
	}
	if !record.Chunked {
		return im.out.Digest(), nil
	}
	list, err := listChunks(context.Background(), im.out.file, im.known)
	if err != nil {
		return "", conflictIfInvalid(err)
	}
	return list.digest(), durable.Write(filepath.Join(im.dir, chunksFile), list.encode(), 0o600)
}

func (im *Import) commit(record *Image) (Image, error) {
	got, err := im.receivedDigest(record)
	if err != nil {
		return Image{}, err
	}
	if got != im.digest {
		return Image{}, errdefs.Conflictf("the received data has digest %s", got)
	}
	to, err := im.store.dirOf(im.digest)
	if err != nil {
		return Image{}, err
	}
	img := *record
	img.Fetched, img.Damaged = true, false
	raw, err := json.MarshalIndent(img, "", "  ")
	if err != nil {
		return Image{}, err
	}
	if len(raw) >= MaxRecord {
		return Image{}, errdefs.Invalidf("its record has %d bytes: less than %d are allowed", len(raw), MaxRecord)
	}
	if err := errors.Join(im.out.Flush(), im.out.file.Chmod(0o444)); err != nil {
		return Image{}, err
	}
	if err := durable.Write(filepath.Join(im.dir, recordFile), append(raw, '\n'), 0o600); err != nil {
		return Image{}, err
	}
	im.store.recordMu.Lock()
	defer im.store.recordMu.Unlock()
	if err := moveSynced(im.dir, to); err != nil {
		switch old, gerr := im.store.Get(context.Background(), im.digest); {
		case gerr != nil:
			return Image{}, err
		case !old.Damaged:
			return old, nil // it was built meanwhile
		default:
			img = old
		}
		if err := im.replaceDamaged(to); err != nil {
			return Image{}, err
		}
		img.Damaged, img.ReplacedAt = false, time.Now()
	}
	im.store.catalog.put(img)
	return img, nil
}

// replaceDamaged moves the received files into the directory of a damaged image. The image's file comes last, because it has the mark.
func (im *Import) replaceDamaged(dir string) error {
	err := durable.Move(filepath.Join(im.dir, chunksFile), filepath.Join(dir, chunksFile))
	if errors.Is(err, os.ErrNotExist) { // only a chunked image arrives with its list
		err = os.RemoveAll(filepath.Join(dir, chunksFile))
	}
	if err != nil {
		return err
	}
	return durable.Move(filepath.Join(im.dir, rootfsFile), filepath.Join(dir, rootfsFile))
}

// Close stops the import and retains its data for the next one. After Commit it does nothing.
func (im *Import) Close() {
	if im.done {
		return
	}
	im.done = true
	im.DropSeed()
	if im.out != nil {
		_ = im.out.file.Close() // the next import hashes the data again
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
