package checkpoint

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/zeebo/blake3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// A delta is a guest's stream without the chunks of the receiver's seed. Each record has a length (4 bytes, big endian) and that much data,
// or a length of 0 and the hash of a chunk of the seed.
//
// The receiver sends only a hint for each chunk, the first half of its hash. A sender must therefore know a chunk to have it copied.
const hintBytes = sumBytes / 2

// DeltaReader restores a stream from a delta.
type DeltaReader struct {
	// From is the delta. Set it before the first Read.
	From io.Reader

	seed   seed
	record io.LimitedReader
}

// NewDeltaReader hashes the seed for the stream of a sandbox with diskBytes of files. It returns nil if the node has none. The sandbox is
// frozen meanwhile, so an unrelated checkpoint is no seed, and neither is a much larger one of a relative.
func (s *Store) NewDeltaReader(ctx context.Context, of *Manifest, diskBytes int64) *DeltaReader {
	best := s.nearest(of, func(m *Manifest) bool {
		d := of.distance(m)
		return m.largestChunked() != "" && (d == 0 || d < unrelated && m.Bytes <= 2*diskBytes+of.Resources.MemoryBytes)
	})
	if from := openSeed(ctx, s, best.ID, best.largestChunked()); from.ChunkedFile != nil {
		return &DeltaReader{seed: from}
	}
	return nil
}

// Hints returns the input of the sender's NewDeltaWriter.
func (d *DeltaReader) Hints() (hints []byte) {
	for sum := range d.seed.chunks {
		hints = append(hints, sum[:hintBytes]...)
	}
	return hints
}

// Close closes the seed.
func (d *DeltaReader) Close() { d.seed.Close() }

func (d *DeltaReader) Read(p []byte) (int, error) {
	if d.record.N == 0 {
		if err := d.next(); err != nil {
			return 0, err
		}
	}
	n, err := d.record.Read(p)
	if d.record.N > 0 && errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (d *DeltaReader) next() error {
	var length uint32
	if err := binary.Read(d.From, binary.BigEndian, &length); err != nil || length > 0 {
		d.record = io.LimitedReader{R: d.From, N: int64(length)}
		return err
	}
	var sum [sumBytes]byte
	if _, err := io.ReadFull(d.From, sum[:]); err != nil {
		return unexpected(err)
	}
	c, ok := d.seed.chunks[sum]
	if !ok {
		return errdefs.Invalidf("the stream omits a chunk that this node lacks")
	}
	d.record = io.LimitedReader{R: io.NewSectionReader(d.seed.f, c.Off, c.Bytes), N: c.Bytes}
	return nil
}

// DeltaWriter encodes a stream as a delta. It cuts the stream where scanChunks cuts a file with the same blocks.
type DeltaWriter struct {
	to    io.Writer
	hints map[string]bool
	chunk []byte
}

// NewDeltaWriter reads the receiver's hints. The caller must call Flush at the end of the stream.
func NewDeltaWriter(to io.Writer, hints io.Reader) (*DeltaWriter, error) {
	raw, err := io.ReadAll(io.LimitReader(hints, maxChunks*hintBytes))
	if err != nil {
		return nil, unexpected(err)
	}
	d := &DeltaWriter{to: to, hints: map[string]bool{}}
	for hint := range slices.Chunk(raw, hintBytes) {
		d.hints[string(hint)] = true
	}
	return d, nil
}

func (d *DeltaWriter) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		part := min(len(p)-n, blockBytes-len(d.chunk)%blockBytes)
		d.chunk, n = append(d.chunk, p[n:n+part]...), n+part
		if len(d.chunk)%blockBytes == 0 && d.isComplete() {
			err = d.Flush()
		}
	}
	return n, err
}

// isComplete reports whether the pending blocks are a whole chunk, or a block of zeros between chunks.
func (d *DeltaWriter) isComplete() bool {
	size := len(d.chunk)
	last := d.chunk[size-blockBytes:]
	return size == maxChunk || isZero(d.chunk, 0) || !isZero(last, 0) && endsChunk(last, int64(size))
}

// Flush writes the pending data as one record.
func (d *DeltaWriter) Flush() error {
	data, length := d.chunk, len(d.chunk)
	if length == 0 {
		return nil
	}
	d.chunk = d.chunk[:0]
	if sum := blake3.Sum256(data); d.hints[string(sum[:hintBytes])] {
		data, length = sum[:], 0
	}
	err := binary.Write(d.to, binary.BigEndian, uint32(length))
	if err == nil {
		_, err = d.to.Write(data)
	}
	return err
}
