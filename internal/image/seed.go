package image

import (
	"bytes"
	"context"
	"slices"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// Range is a part of an image's file.
type Range struct{ Off, Bytes int64 }

// reusedRange is a range of the seed, and its offset in the imported image.
type reusedRange struct {
	Range
	at int64
}

// ancestry returns the digests of an image and of what it was built from.
func (img *Image) ancestry() []string {
	return slices.DeleteFunc(slices.Concat([]string{img.Digest, img.Base, img.Root}, img.Layers, img.SourceLayers), func(d string) bool { return d == "" })
}

// CommonAncestors counts the images and layers that two images have in common. An image is its own ancestor.
func (img *Image) CommonAncestors(other *Image) int {
	theirs := other.ancestry()
	return len(slices.DeleteFunc(img.ancestry(), func(d string) bool { return !slices.Contains(theirs, d) }))
}

// Seed returns the local image that shares the most ancestors and layers with a record, or "" if none is related. Of equal ones it prefers
// the oldest, which is the base if the store has it.
func (im *Import) Seed(ctx context.Context, record *Image) (string, error) {
	local, err := im.store.List(ctx)
	if err != nil {
		return "", err
	}
	slices.SortStableFunc(local, func(a, b Image) int { return a.CreatedAt.Compare(b.CreatedAt) })
	seed, best := "", 0
	for i := range local {
		if common := record.CommonAncestors(&local[i]); common > best {
			seed, best = local[i].Digest, common
		}
	}
	return seed, nil
}

// Reuse makes the next Receive take from a local image every chunk of the index that it has. It returns the ranges that are still missing.
func (im *Import) Reuse(ctx context.Context, seed string, index Index) (missing []Range, err error) {
	im.DropSeed()
	var raw bytes.Buffer
	if err := im.store.WriteIndex(ctx, seed, &raw); err != nil {
		return nil, err
	}
	img, f, err := im.store.Open(ctx, seed)
	if err != nil {
		return nil, err
	}
	im.seed = f
	have, err := ReadIndex(&raw, img.Bytes)
	if err != nil {
		return nil, err
	}
	im.reused, missing = match(index, have, im.out.at)
	return missing, nil
}

// DropSeed undoes Reuse.
func (im *Import) DropSeed() {
	if im.seed != nil {
		_ = im.seed.Close() // read-only
	}
	im.seed, im.reused = nil, nil
}

// match divides an image, from an offset on, into the ranges that a seed has and those that it lacks. Each is as long as possible.
func match(want, seed Index, from int64) (reused []reusedRange, missing []Range) {
	offsets, first := make([]int64, len(seed)+1), make(map[chunk]int, len(seed))
	for i, c := range seed {
		offsets[i+1] = offsets[i] + int64(c.bytes)
		if _, ok := first[c]; !ok {
			first[c] = i
		}
	}
	next, end := 0, int64(0)
	for _, c := range want {
		at, size := end, int64(c.bytes)
		if end += size; end <= from {
			continue
		}
		i, ok := first[c]
		if next < len(seed) && seed[next] == c {
			i = next // among equal files, the one that continues the range
		}
		if !ok || at < from {
			if n := len(missing) - 1; n < 0 || missing[n].Off+missing[n].Bytes != at {
				missing = append(missing, Range{Off: max(at, from)})
			}
			last := &missing[len(missing)-1]
			last.Bytes = end - last.Off
			continue
		}
		if n := len(reused) - 1; n < 0 || i != next || reused[n].at+reused[n].Bytes != at {
			reused = append(reused, reusedRange{Range{Off: offsets[i]}, at})
		}
		reused[len(reused)-1].Bytes += size
		next = i + 1
	}
	return reused, missing
}

// sharedBytes returns how many of the reused bytes need no disk space.
func (im *Import) sharedBytes() (n int64) {
	if len(im.reused) == 0 || sparse.ProbeReflink(im.store.tempDir(), "probe-") != nil {
		return 0
	}
	for _, r := range im.reused {
		n += r.Bytes
	}
	return n
}
