package store

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// An image is divided into chunks. One starts at each regular file, and after every maxChunk bytes of a file. A file therefore has the same
// chunks in every image. The encoded index has an entry per chunk: its size (4 bytes, big endian) and the first 16 bytes of its hash.
const (
	chunkAlign = 4096
	maxChunk   = 1 << 20
	sumBytes   = 16
	entryBytes = 4 + sumBytes
	// maxChunks limits the memory of a received index.
	maxChunks = 1 << 22
)

// chunk identifies a part of an image by its content.
type chunk struct {
	bytes uint32
	sum   [sumBytes]byte
}

// Index lists the chunks of an image in order.
type Index []chunk

// Bytes returns the size of the encoded index.
func (x Index) Bytes() int64 { return int64(len(x)) * entryBytes }

// ReadIndex decodes the index of an image of the given size. Errors: ErrInvalid, or those of r.
func ReadIndex(r io.Reader, size int64) (Index, error) {
	var x Index
	var entry [entryBytes]byte
	for at := int64(0); at < size; {
		if _, err := io.ReadFull(r, entry[:]); err != nil {
			return nil, fmt.Errorf("read the index at offset %d of the image: %w", at, err)
		}
		c := chunk{bytes: binary.BigEndian.Uint32(entry[:]), sum: [sumBytes]byte(entry[4:])}
		if at += int64(c.bytes); c.bytes == 0 || c.bytes%chunkAlign != 0 || c.bytes > maxChunk || at > size || len(x) == maxChunks {
			return nil, errdefs.Invalidf("invalid index: chunk %d has %d bytes and ends at offset %d of %d", len(x), c.bytes, at, size)
		}
		x = append(x, c)
	}
	return x, nil
}

// WriteIndex writes the encoded index of an image. The first call for an image hashes it, and writes each entry as soon as it is known.
// Errors: ErrNotFound.
func (s *Store) WriteIndex(ctx context.Context, digest string, w io.Writer) error {
	img, f, err := s.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	_, err = s.writeIndex(ctx, &img, f, img.Chunked, w)
	return err
}

// writeIndex writes an image's index, either with the hashes of its chunk list, which it returns, or with those of format 1.
func (s *Store) writeIndex(ctx context.Context, img *Image, f *os.File, chunked bool, w io.Writer) (*ChunkedFile, error) {
	if !chunked {
		return nil, s.writeSHAIndex(ctx, img, f, w)
	}
	c, err := s.chunksOf(ctx, img, f)
	if err == nil {
		_, err = w.Write(c.list.index())
	}
	return c, err
}
