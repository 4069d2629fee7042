package store

import (
	"bytes"
	"context"
)

// Range is a part of an image's file.
type Range struct{ Off, Bytes int64 }

// reusedRange is a range of the seed, and its offset in the imported image.
type reusedRange struct {
	Range
	at int64
}

// Seed returns the local image that shares the most ancestors and layers with a record, or "" if none is related. Of equal ones it prefers
// the oldest, which is the base if the store has it.
func (im *Import) Seed(ctx context.Context, record *Image) (string, error) {
	im.chunked = record.Chunked
	seed, best := "", 1
	for _, r := range im.store.relatives(ctx, record, record.mayFetchFrom) {
		if r.common >= best {
			seed, best = r.Digest, r.common
		}
	}
	return seed, context.Cause(ctx)
}

// Reuse makes the next Receive take from a local image every chunk of the index that it has. It returns the ranges that are still missing.
func (im *Import) Reuse(ctx context.Context, seed string, index Index) (missing []Range, err error) {
	im.DropSeed()
	img, f, err := im.store.Open(ctx, seed)
	if err != nil {
		return nil, err
	}
	im.seed = f
	var raw bytes.Buffer
	if im.seedChunks, err = im.store.writeIndex(ctx, &img, f, im.chunked, &raw); err != nil {
		return nil, err
	}
	have, err := ReadIndex(&raw, img.Bytes)
	if err != nil {
		return nil, err
	}
	im.reused, missing = match(index, have, im.out.at)
	if err := im.verifyReused(ctx); err != nil {
		im.DropSeed()
		return nil, err
	}
	return missing, nil
}

// verifyReused checks the ranges that Commit will not read.
func (im *Import) verifyReused(ctx context.Context) error {
	if im.seedChunks == nil {
		return nil
	}
	v := im.store.newVerifier()
	defer v.close()
	for _, r := range im.reused {
		if err := v.check(ctx, im.seedChunks, r.Range); err != nil {
			return err
		}
	}
	return nil
}

// DropSeed undoes Reuse.
func (im *Import) DropSeed() {
	if im.seed != nil {
		_ = im.seed.Close() // read-only
	}
	im.seed, im.seedChunks, im.reused = nil, nil, nil
}

// cloneSeed appends a range of the seed, and records the full hashes that the seed's own list has for it.
func (im *Import) cloneSeed(ctx context.Context, r reusedRange) error {
	if err := im.out.Clone(ctx, im.seed, r.Off, r.Bytes); err != nil || im.seedChunks == nil {
		return err
	}
	list, err := im.seedChunks.Slice(r.Off, r.Bytes)
	for i := range list.len() {
		im.known[r.at] = list.at(i)
		r.at += list.at(i).bytes()
	}
	return err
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
	if len(im.reused) == 0 || !im.store.HasReflinks() {
		return 0
	}
	for _, r := range im.reused {
		n += r.Bytes
	}
	return n
}
