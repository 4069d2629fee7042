package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// Describe returns the metadata of the first usable source without fetching its image, so the result has no digest. Errors: as for Build.
func (s *Store) Describe(ctx context.Context, req Request) (Built, error) {
	sources, err := parseSources(req.Sources)
	if err != nil {
		return Built{}, err
	}
	var failures []error
	for _, src := range sources {
		img, err := s.describe(ctx, src, req)
		if err == nil {
			return img, nil
		}
		failures = append(failures, fmt.Errorf("%s: %w", src, err))
	}
	return Built{}, fmt.Errorf("describe image: %w", errors.Join(failures...))
}

func (s *Store) describe(ctx context.Context, src Source, req Request) (img Built, err error) {
	b, err := s.newBuild(src, req, func(Progress) {})
	if err != nil {
		return Built{}, err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	b.describing = true
	switch src.Kind {
	case KindDir:
		root, err := openRoot(src.Ref)
		if err != nil {
			return Built{}, err
		}
		b.release = append(b.release, root)
	case KindDebian:
		b.image.Config = debianConfig()
	case KindRegistry, KindOCI, KindDockerArchive:
		if err := b.fill(ctx); err != nil {
			return Built{}, err
		}
	}
	b.image.Image = store.Image{}
	return b.image, nil
}

// Recorded returns the source metadata in an image's record. Version 0.1 stored there the metadata of the first source that produced the
// image. Errors: ErrNotFound if the record has none.
func (s *Store) Recorded(_ context.Context, digest string) (Built, error) {
	raw, err := s.RawRecord(digest)
	if err != nil {
		return Built{}, err
	}
	var old struct {
		Source   string    `json:"source"`
		Resolved string    `json:"resolved"`
		Config   RunConfig `json:"config"`
	}
	if err := json.Unmarshal(raw, &old); err != nil {
		return Built{}, fmt.Errorf("read image %s: %w", digest, err)
	}
	if old.Source == "" {
		return Built{}, errdefs.NotFoundf("the record of image %s names no source", digest)
	}
	return Built{Source: old.Source, Resolved: old.Resolved, Config: old.Config}, nil
}
