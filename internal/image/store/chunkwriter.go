package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	// minShare is the shortest range that is worth an extent of its own.
	minShare = 32 << 10
	// presize exceeds every image. XFS preallocates behind a write that extends a file, and those blocks would remain in its holes.
	presize = 1 << 40
)

// clonedRange is a range of another file, and its offset in the new one.
type clonedRange struct {
	tree.Extent
	at int64
	// seed is set if the range has not been verified.
	seed *ChunkedFile
}

// ChunkWriter writes an image or a layer's data, and lists its chunks. It does not read cloned ranges, and does not write chunks that a
// seed has.
type ChunkWriter struct {
	file  *os.File
	seeds *Seeds
	store *Store
	claim diskclaim.Claim
	// sources are the verified files that Clone accepts.
	sources []*ChunkedFile
	added   int64

	list ChunkList
	// at is the end of the listed chunks, and flushed the offset up to which writeback has been started.
	at, flushed int64
	// chunk is the incomplete chunk. pending is unwritten data, which ends at the offset at.
	chunk, pending []byte
	// next continues the current match with a seed, which has matched bytes.
	next    seedChunk
	matched int64
	// clones are deferred to Finish, because a reflink waits for the writes before it.
	clones []clonedRange
}

// NewChunkWriter returns a writer to an empty file. seeds may be nil. The writes use the disk claim of ctx.
func (s *Store) NewChunkWriter(ctx context.Context, f *os.File, seeds *Seeds) *ChunkWriter {
	_ = f.Truncate(presize) // only an optimization
	return &ChunkWriter{store: s, claim: diskclaim.From(ctx), file: f, seeds: seeds, chunk: make([]byte, 0, maxChunk)}
}

// Write implements io.Writer.
func (w *ChunkWriter) Write(p []byte) (done int, err error) {
	for done < len(p) && err == nil {
		n := min(len(p)-done, maxChunk-len(w.chunk))
		w.chunk = append(w.chunk, p[done:done+n]...)
		if done += n; len(w.chunk) == maxChunk {
			err = w.Cut()
		}
	}
	return done, err
}

// AddFile appends a file's contents and returns their offset.
func (w *ChunkWriter) AddFile(r io.Reader, size int64) (off int64, err error) {
	for off = w.at; size > 0 && err == nil; size -= maxChunk {
		w.chunk = w.chunk[:min(size, maxChunk)]
		if _, err = io.ReadFull(r, w.chunk); err == nil {
			err = w.Cut()
		}
	}
	return off, err
}

// Cut implements erofs.Cutter. It pads the current chunk to whole blocks and completes it.
func (w *ChunkWriter) Cut() error {
	if len(w.chunk) == 0 {
		return nil
	}
	data := w.chunk[:(len(w.chunk)+chunkAlign-1)&^(chunkAlign-1)]
	clear(data[len(w.chunk):])
	id, size := chunkIDOf(data), int64(len(data))
	w.chunk, w.list = w.chunk[:0], append(w.list, id[:]...)
	if !w.next.is(id) {
		w.next, w.matched = w.seeds.find(id), 0
	}
	if !w.next.is(id) {
		w.pending, w.at = append(w.pending, data...), w.at+size
		if len(w.pending) < maxChunk {
			return nil
		}
		return w.writePending()
	}
	before, off := w.matched, w.next.seed.offsets[w.next.i]
	w.next.i, w.matched = w.next.i+1, before+size
	switch {
	case before >= minShare:
		w.clones[len(w.clones)-1].Bytes += size
	case w.matched >= minShare: // the start of the match is still pending
		w.pending, w.at = w.pending[:len(w.pending)-int(before)], w.at-before
		return w.share(tree.Extent{File: w.next.seed.file, Off: off - before, Bytes: w.matched}, w.next.seed)
	default:
		if before == 0 && len(w.pending) >= maxChunk {
			if err := w.writePending(); err != nil {
				return err
			}
		}
		w.pending = append(w.pending, data...)
	}
	w.at += size
	return nil
}

// Clone implements erofs.Cloner.
func (w *ChunkWriter) Clone(_ context.Context, src *os.File, off, size int64) error {
	i := slices.IndexFunc(w.sources, func(c *ChunkedFile) bool { return c.file == src })
	if i < 0 {
		return fmt.Errorf("%s is not a source of the image", src.Name())
	}
	list, err := w.sources[i].Slice(off, size)
	if err := errors.Join(err, w.Cut()); err != nil {
		return err
	}
	w.list, w.next = append(w.list, list...), seedChunk{}
	return w.share(tree.Extent{File: src, Off: off, Bytes: size}, nil)
}

func (w *ChunkWriter) share(e tree.Extent, seed *ChunkedFile) error {
	err := w.writePending()
	w.clones, w.at = append(w.clones, clonedRange{e, w.at, seed}), w.at+e.Bytes
	return err
}

func (w *ChunkWriter) writePending() error {
	if err := w.claim.Use(int64(len(w.pending))); err != nil {
		return err
	}
	_, err := sparse.WriteAt(w.file, w.pending, w.at-int64(len(w.pending)))
	if w.pending = w.pending[:0]; w.at-w.flushed >= flushEvery {
		_ = unix.SyncFileRange(int(w.file.Fd()), w.flushed, w.at-w.flushed, unix.SYNC_FILE_RANGE_WRITE) // only a hint
		w.flushed = w.at
	}
	return err
}

// Finish completes the file and syncs it. Without reflinks, it copies the cloned ranges. Errors: ErrBadSeed.
func (w *ChunkWriter) Finish(ctx context.Context) error {
	if err := errors.Join(w.Cut(), w.writePending(), w.file.Truncate(w.at), w.file.Sync()); err != nil {
		return err
	}
	out := &FileWriter{file: w.file, unhashed: true, claim: w.claim}
	v := w.store.newVerifier()
	defer v.close()
	for _, c := range w.clones {
		if c.seed != nil {
			if err := v.check(ctx, c.seed, Range{c.Off, c.Bytes}); err != nil {
				return fmt.Errorf("%w: %s", ErrBadSeed, err.Error())
			}
		}
		out.at = c.at
		if err := errors.Join(context.Cause(ctx), out.Clone(ctx, c.File, c.Off, c.Bytes)); err != nil {
			return err
		}
	}
	w.added = w.at - out.shared
	return w.file.Sync()
}

// File returns the file and its chunks, after Finish.
func (w *ChunkWriter) File() *ChunkedFile { return NewChunkedFile(w.file, w.list) }

// Added returns the number of bytes that Finish could not share.
func (w *ChunkWriter) Added() int64 { return w.added }
