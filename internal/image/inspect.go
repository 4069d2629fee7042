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

// InspectLayers is like Inspect, for layers without an image below them.
func (s *Store) InspectLayers(ctx context.Context, layers []string, read func(*tree.Tree) error) (err error) {
	b := &build{store: s, tree: tree.New(s.cfg.Limits)}
	defer func() { err = errors.Join(err, b.close()) }()
	for _, layer := range layers {
		if err := b.stack(ctx, layer); err != nil {
			return err
		}
	}
	return read(b.tree)
}
