package store

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"strings"
)

// maxSeeds limits the related images in which a build searches for its files.
const maxSeeds = 4

// ErrBadSeed means that a build has to be repeated without seeds.
var ErrBadSeed = errors.New("a related image is unusable")

// ancestry yields the digests of an image and of what it was built from.
func (img *Image) ancestry(yield func(digest string) bool) {
	for _, digests := range [][]string{{img.Digest, img.Base, img.Root}, img.Layers, img.SourceLayers} {
		for _, d := range digests {
			if d != "" && !yield(d) {
				return
			}
		}
	}
}

// Kinship returns a function that counts the images and layers that another image has in common with img.
func (img *Image) Kinship() func(other *Image) int {
	own := map[string]bool{}
	for d := range img.ancestry {
		own[d] = true
	}
	return func(other *Image) (n int) {
		for d := range other.ancestry {
			if own[d] {
				n++
			}
		}
		return n
	}
}

// BelongsTo reports whether a project has built the image.
func (img *Image) BelongsTo(project string) bool {
	return project != "" && (img.Project == project || slices.Contains(img.Owners, project))
}

func (img *Image) derivesFrom(other *Image) bool {
	return other.Digest != "" && (img.Base == other.Digest || img.Root == other.Digest)
}

// MayShare reports whether img may take data from other. The duration and the size of a build reveal which files other has, so it must
// belong to the same project or be img's base.
func (img *Image) MayShare(other *Image) bool {
	return img.derivesFrom(other) || other.BelongsTo(img.Project) || slices.ContainsFunc(img.Owners, other.BelongsTo)
}

// mayFetchFrom is MayShare for a transfer. It adds img's descendants, and the images whose records predate owners.
func (img *Image) mayFetchFrom(other *Image) bool {
	return img.MayShare(other) || other.derivesFrom(img) || len(img.Owners)+len(other.Owners) == 0 && img.Project == other.Project
}

// IsRelated reports whether other could be the seed for a transfer of img.
func (img *Image) IsRelated(other *Image) bool {
	return img.mayFetchFrom(other) && img.Kinship()(other) > 0
}

// relative is a stored image, and the number of its ancestors that another image also has.
type relative struct {
	*Image
	common int
}

// relatives returns the allowed images: the closest first, and of equal ones the newest.
func (s *Store) relatives(ctx context.Context, of *Image, allowed func(*Image) bool) (all []relative) {
	common := of.Kinship()
	for _, img := range s.Records(ctx) {
		if !img.Damaged && allowed(img) {
			all = append(all, relative{img, common(img)})
		}
	}
	slices.SortFunc(all, func(x, y relative) int {
		return cmp.Or(y.common-x.common, y.CreatedAt.Compare(x.CreatedAt), strings.Compare(x.Digest, y.Digest))
	})
	return all
}

// seedChunk is a position in the list of a related image.
type seedChunk struct {
	seed *ChunkedFile
	i    int
}

func (c seedChunk) is(id chunkID) bool {
	return c.seed != nil && c.i < c.seed.list.len() && c.seed.list.at(c.i) == id
}

func seedKey(id chunkID) uint64 { return binary.LittleEndian.Uint64(id[4:]) }

// Seeds are the open images from which a new file takes equal chunks. A nil Seeds has none.
type Seeds struct {
	files []*os.File
	// chunks is keyed by a part of the hash, so its user compares the whole ID.
	chunks map[uint64]seedChunk
}

// OpenSeeds indexes the closest relatives that img may share data with, and returns the kinship of the closest. A failure only reduces the
// sharing.
func (s *Store) OpenSeeds(ctx context.Context, img *Image) (seeds *Seeds, common int) {
	all := s.relatives(ctx, img, img.MayShare)
	seeds = &Seeds{}
	for _, r := range slices.Backward(all[:min(maxSeeds, len(all))]) {
		other, f, err := s.Open(ctx, r.Digest)
		if err != nil {
			continue
		}
		seeds.files = append(seeds.files, f)
		if seed := storedChunks(&other, f); seed != nil {
			if common = r.common; seeds.chunks == nil {
				seeds.chunks = make(map[uint64]seedChunk, seed.list.len())
			}
			for i := range seed.list.len() {
				seeds.chunks[seedKey(seed.list.at(i))] = seedChunk{seed, i}
			}
		}
	}
	return seeds, common
}

func (s *Seeds) find(id chunkID) seedChunk {
	if s == nil {
		return seedChunk{}
	}
	return s.chunks[seedKey(id)]
}

// Close closes the images.
func (s *Seeds) Close() (err error) {
	for _, f := range s.files {
		err = errors.Join(err, f.Close())
	}
	return err
}
