package image

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// parts returns a base image and the layers on top of it that a project may export. A layer retains the files that later ones delete, so
// the base includes the layers of other projects, and those with the sources of mounts.
func (s *Store) parts(ctx context.Context, img store.Image, project string) (root string, layers []string) {
	for img.Base != "" && img.Project == project {
		base, err := s.Get(ctx, img.Base)
		if err != nil || slices.ContainsFunc(img.Layers, func(l string) bool { return !s.isExportable(l) }) {
			break
		}
		layers = append(slices.Clone(img.Layers), layers...)
		img = base
	}
	return img.Digest, layers
}

// isExportable reports whether a layer exists and has no files of a build's mounts.
func (s *Store) isExportable(layer string) bool {
	f, err := s.openLayer(layer)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // only read
	for archive := tar.NewReader(f); ; {
		h, err := archive.Next()
		if err != nil {
			return errors.Is(err, io.EOF)
		}
		if strings.HasPrefix(path.Clean("/"+h.Name), recipe.MountDir) {
			return false
		}
	}
}
