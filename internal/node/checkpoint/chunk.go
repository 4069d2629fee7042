package checkpoint

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeebo/blake3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// A large file can also be transferred as chunks, so that the receiver fetches only those that it lacks. The content of a block decides
// whether a chunk ends after it. Chunks therefore survive when the engine writes the same blocks at other offsets.
//
// An index lists chunks in file order, and ends with an empty one. A packed chunk has a byte for each block: 0 for zeros, or 1 and the block.
const (
	minChunk = 256 << 10
	maxChunk = 8 << 20
	// sumBytes is the size of a BLAKE3 hash. SHA-256 is several times slower on CPUs without instructions for it.
	sumBytes = 32
	// cutEvery is the mean number of blocks from minChunk to the end of a chunk.
	cutEvery = 256
	// minChunked is the size from which chunks save more than their requests cost.
	minChunked = 16 << 20
	// maxChunks limits the memory of an index.
	maxChunks = 1 << 21
	// MaxPacked is the maximum size of a packed chunk.
	MaxPacked = maxChunk + maxChunk/blockBytes
)

// Chunk is a range of a file. The rest of the file is zeros.
type Chunk struct {
	Off, Bytes int64
	Sum        [sumBytes]byte
}

// IsChunked reports whether a file may be transferred as chunks.
func (m *Manifest) IsChunked(name string) bool {
	return m.Files[name] >= minChunked && !engine.IsShared(name)
}

// endsChunk reports whether a chunk of a size ends with its last block, which is not all zeros.
func endsChunk(block []byte, size int64) bool {
	return size >= minChunk && crc32.Checksum(block, crc32.MakeTable(crc32.Castagnoli))%cutEvery == 0
}

// scanChunks calls do for each chunk in the first size bytes of a file. It writes the file's frames to tap.
func scanChunks(ctx context.Context, f *os.File, size int64, tap io.Writer, do func(Chunk) error) error {
	var c Chunk
	sum := blake3.New()
	var failed error
	cut := func() {
		if c.Bytes > 0 && failed == nil {
			sum.Sum(c.Sum[:0])
			failed = do(c)
		}
		c = Chunk{}
		sum.Reset()
	}
	err := frames(ctx, f, size, func(off int64, frame []byte) error {
		_, _ = tap.Write(frame) // never fails
		for block := range slices.Chunk(frame[frameBytes:], blockBytes) {
			if c.Bytes == 0 || off-c.Off >= maxChunk {
				cut()
				c.Off = off
			}
			for ; c.Off+c.Bytes < off; c.Bytes += blockBytes {
				_, _ = sum.Write(zeros[:]) // never fails
			}
			_, _ = sum.Write(block) // never fails
			off, c.Bytes = off+blockBytes, c.Bytes+int64(len(block))
			if endsChunk(block, c.Bytes) {
				cut()
			}
		}
		return failed
	})
	if err != nil {
		return err
	}
	cut()
	return failed
}

// WriteChunk writes one entry of an index.
func WriteChunk(w io.Writer, c Chunk) error { return binary.Write(w, binary.BigEndian, c) }

// EncodeIndex returns an index.
func EncodeIndex(chunks []Chunk) []byte {
	raw, _ := binary.Append(nil, binary.BigEndian, append(slices.Clip(chunks), Chunk{})) // the type has a fixed size
	return raw
}

// ReadIndex reads and validates an index of a file with the given size. Errors: ErrInvalid, ErrUnavailable.
func ReadIndex(r io.Reader, size int64) (chunks []Chunk, err error) {
	for end := int64(0); len(chunks) <= maxChunks; {
		var c Chunk
		switch err := binary.Read(r, binary.BigEndian, &c); {
		case err != nil:
			return nil, unexpected(err)
		case c == Chunk{}:
			return chunks, nil
		case c.Off < end || c.Off%blockBytes != 0 || c.Bytes <= 0 || c.Bytes > min(maxChunk, size-c.Off):
			return nil, errdefs.Invalidf("invalid chunk of %d bytes at offset %d, after %d of %d bytes", c.Bytes, c.Off, end, size)
		}
		chunks, end = append(chunks, c), c.Off+c.Bytes
	}
	return nil, errdefs.Invalidf("the index has more than %d chunks", maxChunks)
}

// ChunkedFile is an open file of a checkpoint. It is safe for concurrent use.
type ChunkedFile struct {
	f    *os.File
	size int64
	// verify takes the checksum of a complete read.
	verify func(sum uint32) error
}

// Open opens one of the engine's files, or returns ErrNotFound or ErrDamaged.
func (h *Held) Open(name string) (*ChunkedFile, error) {
	size, ok := h.Manifest.Files[name]
	if !ok {
		return nil, errdefs.NotFoundf("checkpoint %s has no file %.80q", h.Manifest.ID, name)
	}
	if err := h.Damage(); err != nil {
		return nil, err
	}
	f, err := os.Open(filepath.Join(h.Dir, name)) //nolint:gosec // a name of the manifest
	if err != nil {
		return nil, fmt.Errorf("read checkpoint %s: %w", h.Manifest.ID, err)
	}
	return &ChunkedFile{f, size, func(sum uint32) error { return h.store.compare(h.entry, name, sum) }}, nil
}

// Size returns the file's size in bytes.
func (f *ChunkedFile) Size() int64 { return f.size }

// Close closes the file.
func (f *ChunkedFile) Close() { _ = f.f.Close() } // read-only

// Scan calls do for each chunk. It returns ErrDamaged only after the last one.
func (f *ChunkedFile) Scan(ctx context.Context, do func(Chunk) error) error {
	sum := newSum()
	if err := scanChunks(ctx, f.f, f.size, sum, do); err != nil {
		return err
	}
	return f.verify(sum.Sum32())
}

// Pack returns a packed chunk.
func (f *ChunkedFile) Pack(c Chunk) ([]byte, error) {
	// The output overwrites the input, and never overtakes it.
	const lead = MaxPacked - maxChunk
	buf := make([]byte, lead+c.Bytes)
	if _, err := f.f.ReadAt(buf[lead:], c.Off); err != nil {
		return nil, err
	}
	out := buf[:0]
	for block := range slices.Chunk(buf[lead:], blockBytes) {
		if isZero(block, 0) {
			out = append(out, 0)
		} else {
			out = append(append(out, 1), block...)
		}
	}
	return out, nil
}

// unpack reads a packed chunk, verifies it and writes it to a file. buf has maxChunk bytes. ErrConflict means corruption.
func unpack(f *os.File, r io.Reader, c Chunk, buf []byte) error {
	data, flag := buf[:c.Bytes], []byte{0}
	clear(data)
	for block := range slices.Chunk(data, blockBytes) {
		_, err := io.ReadFull(r, flag)
		if err == nil && flag[0] != 0 {
			_, err = io.ReadFull(r, block)
		}
		if err != nil {
			return unexpected(err)
		}
	}
	if blake3.Sum256(data) != c.Sum {
		return errdefs.Conflictf("checksum mismatch in the chunk at offset %d", c.Off)
	}
	_, err := sparse.WriteAt(f, data, c.Off)
	return err
}
