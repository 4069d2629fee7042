// Package store keeps a node's finished images: their files, records and chunk lists.
//
// An image is one EROFS file, named by its digest. It is synced in a temporary directory and moved into the store atomically. A crash
// leaves only temporary files, which Recover removes.
//
// A build adds an image with Write and Publish. An Import receives one from another store. Both take the chunks that related images have
// from there, as reflinks if possible, after comparing them with their checksums. No image depends on another. Scrub verifies the stored
// images.
//
// A Store is safe for concurrent use. The caller must ensure that only one Store uses a directory. Store.mu guards the imports in progress
// and is not held during I/O. Store.recordMu guards the image directory, and precedes the lock of the catalog.
package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// The files in an image's directory, besides chunksFile and indexFile.
const (
	rootfsFile = "rootfs.erofs"
	recordFile = "image.json"
)

// MaxRecord is the size limit of an image's record, in bytes.
const MaxRecord = 1 << 20

// Config configures a Store.
type Config struct {
	// Dir is an absolute path. The store owns its subdirectories "images", "partial" and "tmp".
	Dir    string
	Logger *slog.Logger
	// Limits apply to the images that get an index of format 1.
	Limits tree.Limits
	// Disk, if set, is grown before a large import.
	Disk diskclaim.Grower
}

// Store keeps images.
type Store struct {
	cfg     Config
	log     *slog.Logger
	catalog catalog
	// reflinks caches a successful probe of the file system.
	reflinks atomic.Bool
	// suspected wakes Scrub.
	suspected chan struct{}
	// recordMu serializes adding, replacing and removing images.
	recordMu sync.Mutex

	mu sync.Mutex
	// importing has the digests of the imports in progress.
	importing map[string]bool
}

// New opens the store in cfg.Dir, creating the directory if necessary. Call Recover to clean up after a crash.
func New(cfg Config) (*Store, error) {
	s := &Store{cfg: cfg, log: cfg.Logger, suspected: make(chan struct{}, 1), importing: map[string]bool{}}
	for _, dir := range []string{s.imageDir(), s.TempDir(), s.partialDir()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("open image store: %w", err)
		}
	}
	return s, nil
}

// HasReflinks reports whether images share their blocks. It probes again after a failure, which a full disk can cause.
func (s *Store) HasReflinks() bool {
	if !s.reflinks.Load() && sparse.ProbeReflink(s.TempDir(), "probe-") == nil {
		s.reflinks.Store(true)
	}
	return s.reflinks.Load()
}

func (s *Store) imageDir() string   { return filepath.Join(s.cfg.Dir, "images") }
func (s *Store) partialDir() string { return filepath.Join(s.cfg.Dir, "partial") }

// dirOf returns the directory of the image with the given digest.
func (s *Store) dirOf(digest string) (string, error) {
	if !IsDigest(digest) {
		return "", errdefs.Invalidf("image digest %.128q is not \"sha256:\" and 64 lower-case hex digits", digest)
	}
	return filepath.Join(s.imageDir(), strings.TrimPrefix(digest, "sha256:")), nil
}

// Get returns the image with that digest, or ErrNotFound.
func (s *Store) Get(_ context.Context, digest string) (Image, error) {
	dir, err := s.dirOf(digest)
	if err != nil {
		return Image{}, err
	}
	img, err := readRecord(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Image{}, errdefs.NotFoundf("image %s is not in the cache", digest)
	case err != nil:
		return Image{}, fmt.Errorf("read image %s: %w", digest, err)
	case img.Digest != digest:
		return Image{}, fmt.Errorf("read image %s: its record names %s", digest, img.Digest)
	}
	if known := s.catalog.get(digest); known != nil {
		img.Damaged, img.ReplacedAt = img.Damaged || known.Damaged, known.ReplacedAt
	}
	return img, nil
}

// readRecord reads a cached image's record and checks that the image file has the recorded size.
func readRecord(dir string) (Image, error) {
	f, err := os.Open(filepath.Join(dir, recordFile)) //nolint:gosec // a file of the store's own
	if err != nil {
		return Image{}, err
	}
	data, err := io.ReadAll(io.LimitReader(f, MaxRecord))
	if err := errors.Join(err, f.Close()); err != nil {
		return Image{}, err
	}
	var img Image
	if err := json.Unmarshal(data, &img); err != nil {
		return Image{}, err
	}
	info, err := os.Lstat(filepath.Join(dir, rootfsFile))
	if err != nil {
		return Image{}, err
	}
	if !info.Mode().IsRegular() || info.Size() != img.Bytes {
		return Image{}, fmt.Errorf("%s has %d bytes and mode %s, but its record specifies a regular file of %d bytes", rootfsFile, info.Size(),
			info.Mode(), img.Bytes)
	}
	img.Damaged = info.ModTime().Unix() == damagedTime
	return img, nil
}

// Path returns the path of an image's read-only EROFS file, or ErrNotFound. An open file stays readable if the image is removed.
func (s *Store) Path(digest string) (string, error) {
	if _, err := s.Get(context.Background(), digest); err != nil {
		return "", err
	}
	dir, err := s.dirOf(digest)
	return filepath.Join(dir, rootfsFile), err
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

// RawRecord returns an image's record as it is stored, with the fields of older releases. Errors: ErrNotFound.
func (s *Store) RawRecord(digest string) ([]byte, error) {
	dir, err := s.dirOf(digest)
	if err != nil {
		return nil, err
	}
	raw, err := os.ReadFile(filepath.Join(dir, recordFile)) //nolint:gosec // a file of the store's own
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, errdefs.NotFoundf("image %s is not in the cache", digest)
	case err != nil:
		return nil, fmt.Errorf("read image %s: %w", digest, err)
	}
	return raw, nil
}

// List returns all undamaged images, sorted by digest.
func (s *Store) List(ctx context.Context) ([]Image, error) {
	entries, err := os.ReadDir(s.imageDir())
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}
	images := make([]Image, 0, len(entries))
	for _, e := range entries {
		if img, err := s.Get(ctx, "sha256:"+e.Name()); err == nil {
			images = append(images, img)
		}
	}
	return images, nil
}

// Remove deletes an image from the cache. Errors: ErrNotFound.
func (s *Store) Remove(_ context.Context, digest string) error {
	dir, err := s.dirOf(digest)
	if err != nil {
		return err
	}
	trash := s.TrashPath()
	s.recordMu.Lock()
	if err = os.Rename(dir, trash); err == nil || errors.Is(err, fs.ErrNotExist) {
		s.catalog.remove(digest)
	}
	s.recordMu.Unlock()
	if err == nil {
		err = os.RemoveAll(trash)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return errdefs.NotFoundf("image %s is not in the cache", digest)
	}
	if err != nil {
		return fmt.Errorf("remove image %s: %w", digest, err)
	}
	return nil
}

// MarkUsed sets an image's last use to now. The modification time of its record stores it.
func (s *Store) MarkUsed(digest string) {
	if dir, err := s.dirOf(digest); err == nil {
		_ = os.Chtimes(filepath.Join(dir, recordFile), time.Time{}, time.Now()) // at worst the image is evicted too early
	}
}

// LastUse returns when an image was stored or last marked as used. ok is false if the store lacks it.
func (s *Store) LastUse(digest string) (at time.Time, ok bool) {
	dir, err := s.dirOf(digest)
	if err != nil {
		return at, false
	}
	info, err := os.Stat(filepath.Join(dir, recordFile))
	if err != nil {
		return at, false
	}
	return info.ModTime(), true
}

// Recover removes what an earlier process left incomplete, and deletes truncated images. Nothing may be mounted below TempDir.
func (s *Store) Recover(ctx context.Context) error {
	left, err := os.ReadDir(s.TempDir())
	if err != nil {
		return fmt.Errorf("recover image store: %w", err)
	}
	for _, e := range left {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("recover image store: %w", context.Cause(ctx))
		}
		if err := os.RemoveAll(filepath.Join(s.TempDir(), e.Name())); err != nil {
			return fmt.Errorf("recover image store: %w", err)
		}
		s.log.InfoContext(ctx, "incomplete image removed", slog.String("name", e.Name()))
	}
	if err := s.checkImages(ctx); err != nil {
		return err
	}
	return s.SweepPartial(ctx)
}

func (s *Store) checkImages(ctx context.Context) error {
	entries, err := os.ReadDir(s.imageDir())
	if err != nil {
		return fmt.Errorf("recover image store: %w", err)
	}
	for _, e := range entries {
		_, damage := s.Get(ctx, "sha256:"+e.Name())
		if damage == nil {
			continue
		}
		s.log.WarnContext(ctx, "damaged image removed", slog.String("name", e.Name()), slog.Any("err", damage))
		if err := s.discard(filepath.Join(s.imageDir(), e.Name())); err != nil {
			return fmt.Errorf("recover image store: %w", err)
		}
	}
	return nil
}

// cancelReader stops reading when its context is canceled.
type cancelReader struct {
	ctx context.Context //nolint:containedctx // lives for one copy
	r   io.Reader
}

func (c *cancelReader) Read(p []byte) (int, error) {
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	return c.r.Read(p)
}
