package checkpoint

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

// A file is transferred as one frame per extent: the offset (8 bytes, big endian), the length (4 bytes) and the data. An extent is a run of
// nonzero blocks that does not cross a segment boundary. The frames therefore depend only on the file's contents, not on how its file system
// handles holes, and a receiver can compute the frame bytes of the segments that it has. The last frame has the file's size as its offset and
// length 0. It is followed by the CRC-32C of all earlier frames. The checksum detects corruption; TLS protects against tampering.
const (
	segmentBytes = 1 << 20
	blockBytes   = 4096
	frameBytes   = 12
	// flushBytes is how much is received before writeback is started.
	flushBytes = 8 << 20
)

// newSum returns the checksum for a file's frames: CRC-32C (RFC 3720, appendix B.4), which CPUs accelerate.
func newSum() hash.Hash32 { return crc32.New(crc32.MakeTable(crc32.Castagnoli)) }

// zeros is what a block is compared with.
//
//nolint:gochecknoglobals // never written
var zeros [blockBytes]byte

// frames calls do for each frame of the first size bytes of a file. The frame includes its header and is valid until do returns.
func frames(ctx context.Context, f *os.File, size int64, do func(off int64, frame []byte) error) error {
	// An extent's header overwrites the zeros before it. The buffer has extra space for the first header.
	buf := make([]byte, frameBytes+segmentBytes)
	for at := int64(0); at < size; {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		data, err := sparse.NextData(f, at)
		if err != nil || data >= size {
			return err
		}
		at = max(at, data-data%segmentBytes)
		n := int(min(segmentBytes, size-at))
		if _, err := f.ReadAt(buf[frameBytes:frameBytes+n], at); err != nil {
			return err
		}
		for from, to := run(buf[frameBytes:frameBytes+n], 0); from < to; from, to = run(buf[frameBytes:frameBytes+n], to) {
			frame := buf[from : frameBytes+to]
			putHeader(frame, at+int64(from), to-from)
			if err := do(at+int64(from), frame); err != nil {
				return err
			}
		}
		at += int64(n)
	}
	return nil
}

// run returns the first run of nonzero blocks at or after an offset. The run is empty if there is none.
func run(segment []byte, at int) (from, to int) {
	for at < len(segment) && isZero(segment, at) {
		at += blockBytes
	}
	from = min(at, len(segment))
	for at < len(segment) && !isZero(segment, at) {
		at += blockBytes
	}
	return from, min(at, len(segment))
}

func isZero(segment []byte, at int) bool {
	block := segment[at:min(at+blockBytes, len(segment))]
	return bytes.Equal(block, zeros[:len(block)])
}

func putHeader(frame []byte, off int64, n int) {
	binary.BigEndian.PutUint64(frame, uint64(off))   //nolint:gosec // an offset in a file
	binary.BigEndian.PutUint32(frame[8:], uint32(n)) //nolint:gosec // at most a segment
}

// sendFile writes the frames of a file, starting at the segment boundary from. The checksum also covers the skipped frames. If verify
// rejects it, the last frame is not written, so no receiver accepts the file.
func sendFile(ctx context.Context, w io.Writer, f *ChunkedFile, from int64) error {
	sum := newSum()
	err := frames(ctx, f.f, f.size, func(off int64, frame []byte) error {
		_, _ = sum.Write(frame) // never fails
		if off < from {
			return nil
		}
		_, err := w.Write(frame)
		return err
	})
	if err == nil {
		err = f.verify(sum.Sum32())
	}
	if err != nil {
		return err
	}
	last := make([]byte, frameBytes, frameBytes+crc32.Size)
	putHeader(last, f.size, 0)
	_, err = w.Write(sum.Sum(last))
	return err
}

// receiver writes a file from its frames. One goroutine reads and another checksums and writes, because both take about equally long.
type receiver struct {
	f    *os.File
	size int64
	next int64 // the lowest offset that the next frame may have
	// moved counts the bytes read.
	moved int64

	sum    hash.Hash32
	begun  int64 // writeback has been started up to this offset
	failed atomic.Bool
}

// maxPendingFrames limits the frames that have been read but not yet written.
const maxPendingFrames = 3

// receivedFrame is a frame that was read.
type receivedFrame struct {
	off int64
	raw []byte
}

// receive reads all frames. It returns ErrInvalid for a malformed stream and ErrConflict for a checksum mismatch.
func (v *receiver) receive(ctx context.Context, r io.Reader) error {
	free, full := make(chan []byte, maxPendingFrames), make(chan receivedFrame, maxPendingFrames)
	for range maxPendingFrames {
		free <- nil // allocated on demand
	}
	written := make(chan error, 1)
	go func() { written <- v.write(full, free) }()
	want, err := v.read(ctx, r, full, free)
	close(full)
	if werr := <-written; werr != nil {
		return werr
	}
	if err != nil {
		return err
	}
	if got := v.sum.Sum(nil); !bytes.Equal(got, want) {
		return errdefs.Conflictf("checksum mismatch: received %x, sent %x", got, want)
	}
	return v.f.Truncate(v.size)
}

// read passes frames to the writer and returns the checksum that follows the last one.
func (v *receiver) read(ctx context.Context, r io.Reader, full chan<- receivedFrame, free <-chan []byte) ([]byte, error) {
	for !v.failed.Load() {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		buf := <-free
		if buf == nil {
			buf = make([]byte, frameBytes+segmentBytes)
		}
		if _, err := io.ReadFull(r, buf[:frameBytes]); err != nil {
			return nil, unexpected(err)
		}
		off, n, err := v.header(buf)
		if err != nil {
			return nil, err
		}
		rest := buf[frameBytes : frameBytes+n]
		if n == 0 {
			rest = buf[:crc32.Size]
		}
		if _, err := io.ReadFull(r, rest); err != nil {
			return nil, unexpected(err)
		}
		v.moved += int64(frameBytes + len(rest))
		if n == 0 {
			return rest, nil
		}
		v.next = off + int64(n)
		full <- receivedFrame{off, buf[:frameBytes+n]}
	}
	return nil, nil // write returns the error
}

// write writes the frames. After an error it keeps draining the channel.
func (v *receiver) write(full <-chan receivedFrame, free chan<- []byte) (err error) {
	for a := range full {
		if err == nil {
			if err = v.writeFrame(a); err != nil {
				v.failed.Store(true)
			}
		}
		free <- a.raw[:cap(a.raw)]
	}
	return err
}

func (v *receiver) writeFrame(a receivedFrame) error {
	_, _ = v.sum.Write(a.raw) // never fails
	data := a.raw[frameBytes:]
	if _, err := v.f.WriteAt(data, a.off); err != nil {
		return err
	}
	if to := a.off + int64(len(data)); to-v.begun >= flushBytes {
		// This is only an optimization: it shortens the final sync.
		_ = unix.SyncFileRange(int(v.f.Fd()), v.begun, to-v.begun, unix.SYNC_FILE_RANGE_WRITE)
		v.begun = to
	}
	return nil
}

// header reads a frame's header. The last one has length 0.
func (v *receiver) header(b []byte) (off int64, n int, err error) {
	o, l := binary.BigEndian.Uint64(b), binary.BigEndian.Uint32(b[8:])
	size, next := uint64(v.size), uint64(v.next) //nolint:gosec // not negative
	switch {
	case l == 0 && o == size:
		return v.size, 0, nil
	case l == 0 || o < next || o%blockBytes != 0 || o >= size || uint64(l) > size-o || uint64(l) > segmentBytes-o%segmentBytes:
		return 0, 0, errdefs.Invalidf("invalid extent of %d bytes at offset %d, after %d of %d bytes", l, o, v.next, v.size)
	}
	return int64(o), int(l), nil //nolint:gosec // at most size
}

// unexpected turns an early EOF into ErrUnavailable.
func unexpected(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: the stream was interrupted: %w", errdefs.ErrUnavailable, io.ErrUnexpectedEOF)
	}
	return err
}
