package store

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestIndexSurvivesDamagedCache(t *testing.T) {
	s := newStore(t)
	img := stored(t, s)
	dir, _ := s.dirOf(img.Digest)
	var first, second bytes.Buffer
	err := errors.Join(s.WriteIndex(t.Context(), img.Digest, &first), os.Truncate(filepath.Join(dir, indexFile), entryBytes+1),
		s.WriteIndex(t.Context(), img.Digest, &second))
	if err != nil || !bytes.Equal(first.Bytes(), second.Bytes()) {
		t.Errorf("indexes of %d and %d bytes, %v; want equal ones", first.Len(), second.Len(), err)
	}
}

// FuzzMatch checks that the ranges cover the rest of an image exactly, whatever index the source sends.
func FuzzMatch(f *testing.F) {
	entry := func(blocks, sum byte) []byte {
		return append([]byte{0, 0, blocks << 4, 0}, bytes.Repeat([]byte{sum}, sumBytes)...)
	}
	f.Add(bytes.Join([][]byte{entry(1, 1), entry(2, 2), entry(1, 1)}, nil), bytes.Join([][]byte{entry(1, 1), entry(3, 2)}, nil), uint16(5))
	f.Add(entry(4, 1), entry(0, 1), uint16(0))
	f.Add(entry(5, 1), entry(4, 1), uint16(0))
	f.Fuzz(func(t *testing.T, a, b []byte, from uint16) {
		const size = 4 * chunkAlign
		want, err := ReadIndex(bytes.NewReader(a), size)
		seed, _ := ReadIndex(bytes.NewReader(b), size)
		if err != nil {
			return
		}
		at := int64(from) % size
		for reused, missing := match(want, seed, at); len(reused)+len(missing) > 0; {
			switch {
			case len(missing) > 0 && missing[0].Off == at:
				at, missing = at+missing[0].Bytes, missing[1:]
			case len(reused) > 0 && reused[0].at == at && reused[0].Off+reused[0].Bytes <= size:
				at, reused = at+reused[0].Bytes, reused[1:]
			default:
				t.Fatalf("nothing starts at %d: %v, %v", at, reused, missing)
			}
		}
		if at != size {
			t.Errorf("the ranges end at %d, want %d", at, size)
		}
	})
}

func FuzzChunkList(f *testing.F) {
	id := chunkIDOf(make([]byte, chunkAlign))
	f.Add(ChunkList(id[:]).encode())
	f.Fuzz(func(t *testing.T, raw []byte) {
		if list, ok := decodeChunks(raw); ok && !bytes.Equal(list.encode(), raw) {
			t.Error("a list has two encodings")
		}
	})
}
