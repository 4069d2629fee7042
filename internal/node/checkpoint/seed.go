package checkpoint

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// SeedFor returns the local checkpoint that probably has most of a file of the import, or "".
func (im *Import) SeedFor(name string) string {
	return im.store.nearest(&im.head.Manifest, func(m *Manifest) bool { return m.IsChunked(name) }).ID
}

// seed is a local file from which an import copies chunks.
type seed struct {
	*ChunkedFile

	chunks map[[sumBytes]byte]Chunk
}

// openSeed hashes a file of a checkpoint. The seed is optional, so an error leaves it with fewer chunks or none.
func openSeed(ctx context.Context, store *Store, id, name string) (s seed) {
	held, err := store.Hold(id)
	if err != nil {
		return s
	}
	defer held.Release()
	if s.ChunkedFile, err = held.Open(name); err == nil {
		s.chunks = map[[sumBytes]byte]Chunk{}
		_ = s.Scan(ctx, func(c Chunk) error { s.chunks[c.Sum] = c; return nil })
	}
	return s
}

func (s seed) has(c Chunk) bool { return s.chunks[c.Sum].Bytes == c.Bytes }

// copyTo reflinks or copies a chunk. buf has maxChunk bytes.
func (s seed) copyTo(f *os.File, c Chunk, buf []byte) error {
	from := s.chunks[c.Sum].Off
	if sparse.Reflink(f, c.Off, s.f, from, c.Bytes) == nil {
		return nil
	}
	_, err := s.f.ReadAt(buf[:c.Bytes], from)
	if err == nil {
		_, err = sparse.WriteAt(f, buf[:c.Bytes], c.Off)
	}
	return err
}

// ReceiveChunks completes the file that Next returned, given its index. fetch returns the packed chunks that the node lacks, in order.
// ErrConflict means corruption in transit.
func (im *Import) ReceiveChunks(ctx context.Context, index []Chunk, fetch func(missing []Chunk) (io.Reader, error)) error {
	p := im.at
	if p == nil {
		return errdefs.Conflictf("checkpoint %s: no file is pending", im.id)
	}
	from := openSeed(ctx, im.store, im.SeedFor(p.pos.File), p.pos.File)
	if from.ChunkedFile != nil {
		defer from.Close()
	}
	if err := p.assemble(ctx, index, from, fetch); err != nil {
		im.closePart()
		return fmt.Errorf("get %s of checkpoint %s: %w", p.pos.File, im.id, classifyError(err))
	}
	im.at = nil
	im.flush(p)
	return im.failed()
}

// assemble writes the file in order, so that either kind of transfer can resume it.
func (p *part) assemble(ctx context.Context, index []Chunk, from seed, fetch func([]Chunk) (io.Reader, error)) error {
	index, err := p.skipReceived(ctx, index)
	if err != nil {
		return err
	}
	body, err := fetch(slices.DeleteFunc(slices.Clone(index), from.has))
	if err != nil {
		return err
	}
	r, buf := bufio.NewReaderSize(body, minChunk), make([]byte, maxChunk)
	for _, c := range index {
		switch {
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		case from.has(c):
			err = from.copyTo(p.f, c, buf)
		default:
			err = unpack(p.f, r, c, buf)
		}
		if err != nil {
			return err
		}
	}
	return p.f.Truncate(p.size)
}

// skipReceived truncates the file after its leading correct chunks, and returns the rest of the index.
func (p *part) skipReceived(ctx context.Context, index []Chunk) ([]Chunk, error) {
	end, correct := int64(0), true
	err := scanChunks(ctx, p.f, p.pos.Offset, io.Discard, func(c Chunk) error {
		if correct = correct && len(index) > 0 && c == index[0]; correct {
			index, end = index[1:], c.Off+c.Bytes
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return index, p.f.Truncate(end)
}
