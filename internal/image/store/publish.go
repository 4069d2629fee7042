package store

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/erofs"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// maxOwners limits the projects in an image's record. The earliest ones are dropped, and share less.
const maxOwners = 1024

// Contents is what Write puts into an image.
type Contents struct {
	Root *tree.Node
	// Sources are the verified files that the tree's files are cloned from.
	Sources []*ChunkedFile
	// Seeds may be nil.
	Seeds *Seeds
	// Progress receives the number of bytes written.
	Progress func(done, total int64)
}

// Write creates the directory dir, which must be below TempDir, and writes an image's files there. It sets the digest and the sizes in img.
// Errors: ErrBadSeed.
func (s *Store) Write(ctx context.Context, dir string, img *Image, c Contents) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(dir, rootfsFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o444) //nolint:gosec // a read-only file in the store
	if err != nil {
		return err
	}
	out := s.NewChunkWriter(ctx, f, c.Seeds)
	out.sources = c.Sources
	img.Bytes, err = erofs.Write(ctx, out, c.Root, c.Progress)
	if err == nil {
		err = errors.Join(out.Finish(ctx), durable.Create(filepath.Join(dir, chunksFile), out.list.encode(), 0o600))
	}
	img.Digest, img.Chunked = out.list.digest(), true
	img.Added = min(img.Bytes, img.Added+out.added)
	return errors.Join(err, f.Close())
}

// Publish atomically moves the image that Write has put in dir into the store. If an intact image with the same digest and owner exists,
// Publish returns that one. Another project's is replaced unread, so that the caller does not notice it.
func (s *Store) Publish(ctx context.Context, dir string, img Image) (stored Image, existed bool, err error) {
	old, err := s.Get(ctx, img.Digest)
	own := err == nil && (len(img.Owners) == 0 || old.BelongsTo(img.Owners[0]))
	if own && !old.Damaged && s.checkImage(ctx, old.Digest) == nil {
		return old, true, nil
	}
	return img, false, s.install(ctx, img, dir)
}

// install moves an image's directory into the cache. If the image exists, it replaces the files and adds the owner.
func (s *Store) install(ctx context.Context, img Image, dir string) error {
	to, err := s.dirOf(img.Digest)
	if err != nil {
		return err
	}
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	old, missing := s.Get(ctx, img.Digest)
	if missing == nil {
		if old.Damaged {
			old.ReplacedAt = time.Now()
		}
		owners := append(slices.DeleteFunc(old.Owners, img.BelongsTo), img.Owners...)
		if old.Owners, old.Damaged = owners[max(0, len(owners)-maxOwners):], false; len(old.Pulled) == 0 {
			old.Pulled = img.Pulled
		}
		img = old
	} else {
		_ = s.discard(to) // it exists only if the image is truncated or has no valid record
	}
	if err := writeRecord(dir, &img); err != nil {
		return err
	}
	if missing == nil {
		err = moveFiles(dir, to)
	} else {
		err = moveSynced(dir, to)
	}
	if err == nil {
		s.catalog.put(img)
	}
	return err
}

// moveFiles replaces an image's files one by one. Every mix of old and new files is valid.
func moveFiles(from, to string) error {
	for _, name := range []string{rootfsFile, chunksFile, recordFile} {
		if err := durable.Move(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

func writeRecord(dir string, img *Image) error {
	record, err := json.MarshalIndent(img, "", "  ")
	if err != nil {
		return err
	}
	if len(record) >= MaxRecord {
		return errdefs.Invalidf("its record has %d bytes; less than %d are allowed", len(record), MaxRecord)
	}
	return durable.Create(filepath.Join(dir, recordFile), append(record, '\n'), 0o600)
}

// moveSynced syncs the directory from, renames it, and syncs the rename.
func moveSynced(from, to string) error {
	if err := durable.SyncDir(from); err != nil {
		return err
	}
	return durable.Move(from, to)
}
