package vmimages

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// StoreFile stores a file for a workshop of the request's project. It calls record, which must add the file to the workshop's record.
// Errors: those of content and record; ErrExhausted if the project's quota or the server's disk is full.
func (im *Manager) StoreFile(ctx context.Context, content io.Reader, record func(digest string, size int64) error) error {
	if im.cfg.Records == nil {
		return errdefs.Unsupportedf("files are stored by the cluster's server; send the request there")
	}
	if err := os.MkdirAll(im.cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create image directory: %w", err)
	}
	f, err := os.CreateTemp(im.cfg.Dir, workPrefix)
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // a stored file has another link
	space, hash := im.newScratch(ctx), sha256.New()
	defer space.release()
	size, err := io.Copy(io.MultiWriter(progressFunc(func(n int) error { return space.take(int64(n)) }), f, hash), content)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	digest := "sha256:" + hex.EncodeToString(hash.Sum(nil))
	return space.store(ctx, f.Name(), file{space.project, digest}, size, func() error { return record(digest, size) })
}

// workshopFiles returns the sizes of the files that workshops need.
func (im *Manager) workshopFiles() map[file]int64 {
	out := make(map[file]int64)
	if im.cfg.Workshops != nil {
		for _, w := range im.cfg.Workshops.Workshops() {
			for _, f := range w.Files {
				out[file{w.Project, f.Digest}] = f.Bytes
			}
		}
	}
	return out
}
