package image

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// maxOwners limits the projects in an image's record. The earliest ones are dropped, and share less.
const maxOwners = 1024

// publish atomically moves the finished image into the cache. An intact image with the same digest and owner is left in place. Another
// project's is replaced unread, so that the caller does not notice it.
func (b *build) publish(ctx context.Context) (Image, error) {
	img := b.image.Image
	old, err := b.store.Get(ctx, img.Digest)
	own := err == nil && (len(img.Owners) == 0 || old.belongsTo(img.Owners[0]))
	if own && !old.Damaged && b.store.checkImage(ctx, old.Digest) == nil {
		b.report(Progress{Step: "pack", Fraction: 1, Message: "image " + old.Digest + " is already cached"})
		return old, nil
	}
	if err := b.store.install(ctx, img, filepath.Join(b.work, "image")); err != nil {
		return Image{}, fmt.Errorf("store image %s: %w", img.Digest, exhaustedIfFull(err))
	}
	b.report(Progress{Step: "pack", Fraction: 1, Message: "image " + img.Digest})
	return img, nil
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
		owners := append(slices.DeleteFunc(old.Owners, img.belongsTo), img.Owners...)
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
	if len(record) >= maxRecord {
		return errdefs.Invalidf("its record has %d bytes; less than %d are allowed", len(record), maxRecord)
	}
	return durable.Create(filepath.Join(dir, recordFile), append(record, '\n'), 0o600)
}
