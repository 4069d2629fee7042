package image

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
)

// maxSeeds limits the related images in which a build searches for its files.
const maxSeeds = 4

// errBadSeed means that a build has to be repeated without seeds.
var errBadSeed = errors.New("a related image is unusable")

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

// kinship returns a function that counts the images and layers that another image has in common with img.
func (img *Image) kinship() func(other *Image) int {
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

func (img *Image) belongsTo(project string) bool {
	return project != "" && (img.Project == project || slices.Contains(img.Owners, project))
}

func (img *Image) derivesFrom(other *Image) bool {
	return other.Digest != "" && (img.Base == other.Digest || img.Root == other.Digest)
}

// mayShare reports whether img may take data from other. The duration and the size of a build reveal which files other has, so it must
// belong to the same project or be img's base.
func (img *Image) mayShare(other *Image) bool {
	return img.derivesFrom(other) || other.belongsTo(img.Project) || slices.ContainsFunc(img.Owners, other.belongsTo)
}

// mayFetchFrom is mayShare for a transfer. It adds img's descendants, and the images whose records predate owners.
func (img *Image) mayFetchFrom(other *Image) bool {
	return img.mayShare(other) || other.derivesFrom(img) || len(img.Owners)+len(other.Owners) == 0 && img.Project == other.Project
}

// IsRelated reports whether other could be the seed for a transfer of img.
func (img *Image) IsRelated(other *Image) bool {
	return img.mayFetchFrom(other) && img.kinship()(other) > 0
}

// relative is a stored image, and the number of its ancestors that another image also has.
type relative struct {
	*Image
	common int
}

// relatives returns the allowed images: the closest first, and of equal ones the newest.
func (s *Store) relatives(ctx context.Context, of *Image, allowed func(*Image) bool) (all []relative) {
	common := of.kinship()
	for _, img := range s.records(ctx) {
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
	seed *chunkedFile
	i    int
}

func (c seedChunk) is(id chunkID) bool {
	return c.seed != nil && c.i < c.seed.list.len() && c.seed.list.at(c.i) == id
}

// seedIndex finds chunks by a part of their hash. The caller compares the whole ID.
type seedIndex map[uint64]seedChunk

func seedKey(id chunkID) uint64 { return binary.LittleEndian.Uint64(id[4:]) }

// openSeeds indexes the build's closest relatives, and returns the kinship of the closest. A failure only reduces the sharing.
func (b *build) openSeeds(ctx context.Context) (common int) {
	if b.unseeded || !b.store.HasReflinks() {
		return 0
	}
	all := b.store.relatives(ctx, &b.image.Image, b.image.mayShare)
	b.seeds = seedIndex{}
	for _, r := range slices.Backward(all[:min(maxSeeds, len(all))]) {
		img, f, err := b.store.Open(ctx, r.Digest)
		if err != nil {
			continue
		}
		b.release = append(b.release, f)
		if seed := storedChunks(&img, f); seed != nil {
			if common = r.common; len(b.seeds) == 0 {
				b.seeds = make(seedIndex, seed.list.len())
			}
			for i := range seed.list.len() {
				b.seeds[seedKey(seed.list.at(i))] = seedChunk{seed, i}
			}
		}
	}
	return common
}
