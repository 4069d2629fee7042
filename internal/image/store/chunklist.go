package store

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeebo/blake3"

	"github.com/cloister-dev/cloister/internal/image/erofs"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

const (
	// chunksFile stores the chunk list in an image's directory.
	chunksFile = "chunks"
	// chunksHeader precedes the list in a digest. An image file starts with zeros, so the two kinds of digest cannot coincide.
	chunksHeader = "cloister image chunks 1\n"
	checksumAt   = 4 + 32
	chunkIDBytes = checksumAt + crc32.Size
)

// chunkID is a chunk's size, BLAKE3 hash and CRC-32C, with numbers in big endian. Unlike the hash in an Index, it is long enough to stand
// for the data. The CRC detects damage at a fraction of the hash's cost.
type chunkID [chunkIDBytes]byte

func chunkIDOf(data []byte) (id chunkID) {
	sum := blake3.Sum256(data)
	binary.BigEndian.PutUint32(id[:], uint32(len(data))) //nolint:gosec // at most maxChunk
	copy(id[4:], sum[:])
	binary.BigEndian.PutUint32(id[checksumAt:], checksum(data))
	return id
}

func checksum(data []byte) uint32 { return crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)) }

func (id chunkID) matches(data []byte) bool {
	return checksum(data) == binary.BigEndian.Uint32(id[checksumAt:])
}

func (id chunkID) bytes() int64 { return int64(binary.BigEndian.Uint32(id[:])) }

// ChunkList is the concatenated IDs of a file's chunks. index.go defines their boundaries.
type ChunkList []byte

func (l ChunkList) len() int         { return len(l) / chunkIDBytes }
func (l ChunkList) at(i int) chunkID { return chunkID(l[i*chunkIDBytes:]) }

func (l ChunkList) digest() string {
	sum := sha256.New()
	_, _ = sum.Write([]byte(chunksHeader))
	_, _ = sum.Write(l)
	return "sha256:" + hex.EncodeToString(sum.Sum(nil))
}

// index returns the list as an encoded Index.
func (l ChunkList) index() []byte {
	raw := make([]byte, 0, l.len()*entryBytes)
	for id := range slices.Chunk(l, chunkIDBytes) {
		raw = append(raw, id[:entryBytes]...)
	}
	return raw
}

// ChunkedFile is an open image or cached layer.
type ChunkedFile struct {
	file *os.File
	list ChunkList
	// image is the digest of a stored image.
	image string
	// offsets has the start of each chunk, and then the file's size.
	offsets []int64
}

// NewChunkedFile pairs a file with its chunk list. CheckFile compares them.
func NewChunkedFile(f *os.File, list ChunkList) *ChunkedFile {
	c := &ChunkedFile{file: f, list: list, offsets: make([]int64, list.len()+1)}
	for i := range list.len() {
		c.offsets[i+1] = c.offsets[i] + list.at(i).bytes()
	}
	return c
}

// File returns the open file.
func (c *ChunkedFile) File() *os.File { return c.file }

// Chunks returns the list of the whole file.
func (c *ChunkedFile) Chunks() ChunkList { return c.list }

// Size returns the file's size in bytes.
func (c *ChunkedFile) Size() int64 { return c.offsets[c.list.len()] }

// Slice returns the chunks of a range.
func (c *ChunkedFile) Slice(off, size int64) (ChunkList, error) {
	from, starts := slices.BinarySearch(c.offsets, off)
	to, ends := slices.BinarySearch(c.offsets, off+size)
	if !starts || !ends {
		return nil, fmt.Errorf("%d bytes at %d of %s are not whole chunks", size, off, c.file.Name())
	}
	return c.list[from*chunkIDBytes : to*chunkIDBytes], nil
}

// encode appends the list's digest, which detects a damaged file.
func (l ChunkList) encode() []byte { return append(slices.Clip(l), l.digest()...) }

func decodeChunks(raw []byte) (list ChunkList, ok bool) {
	list = raw[:max(0, len(raw)-len("sha256:")-2*sha256.Size)]
	return list, len(list)%chunkIDBytes == 0 && list.digest() == string(raw[len(list):])
}

// storedChunks returns the chunks of an open image, or nil if its list is missing or damaged.
func storedChunks(img *Image, f *os.File) *ChunkedFile {
	raw, _ := os.ReadFile(filepath.Join(filepath.Dir(f.Name()), chunksFile)) // nothing is no valid list
	list, ok := decodeChunks(raw)
	if !ok {
		return nil
	}
	c := NewChunkedFile(f, list)
	c.image = img.Digest
	return c
}

// OpenChunked opens an image with its chunk list. The caller closes the file. Errors: ErrNotFound, ErrConflict for damage.
func (s *Store) OpenChunked(ctx context.Context, digest string) (*ChunkedFile, error) {
	img, f, err := s.Open(ctx, digest)
	if err != nil {
		return nil, err
	}
	c, err := s.chunksOf(ctx, &img, f)
	if err != nil {
		_ = f.Close() // read-only
	}
	return c, err
}

// chunksOf returns the chunks of an open image. Without a stored list, it verifies and hashes the image.
func (s *Store) chunksOf(ctx context.Context, img *Image, f *os.File) (*ChunkedFile, error) {
	if c := storedChunks(img, f); c != nil {
		return c, nil
	}
	if err := s.verifyDigest(ctx, img, f); err != nil {
		return nil, err
	}
	list, err := listChunks(ctx, f, nil)
	if err != nil {
		return nil, err
	}
	_ = s.ReplaceFile(filepath.Join(filepath.Dir(f.Name()), chunksFile), list.encode()) // otherwise the next call hashes the image again
	c := NewChunkedFile(f, list)
	c.image = img.Digest
	return c, nil
}

// listChunks hashes an image, except for the chunks that known has by offset.
func listChunks(ctx context.Context, f *os.File, known map[int64]chunkID) (list ChunkList, err error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	starts, err := erofs.FileOffsets(ctx, f, tree.Limits{Entries: maxChunks, Bytes: math.MaxInt64}) // the same on every node
	if err != nil {
		return nil, err
	}
	buf, at := make([]byte, maxChunk), int64(0)
	for _, end := range append(starts, info.Size()) {
		for at < end {
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			id, size := known[at], min(maxChunk, end-at)
			if id.bytes() != size {
				if _, err := f.ReadAt(buf[:size], at); err != nil {
					return nil, err
				}
				id = chunkIDOf(buf[:size])
			}
			list, at = append(list, id[:]...), at+size
		}
	}
	return list, nil
}
