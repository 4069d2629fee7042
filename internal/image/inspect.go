package image

import (
	"context"
	"errors"

	"github.com/cloister-dev/cloister/internal/image/tree"
)

// Inspect passes the files of an image to read. They are valid until it returns. Errors: ErrNotFound, and those of read.
func (s *Store) Inspect(ctx context.Context, digest string, read func(*tree.Tree) error) error {
	b := &build{store: s}
	t, err := b.openImage(ctx, digest)
	if err == nil {
		err = read(t)
	}
	return errors.Join(err, b.close())
}
