package checkpoint

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/zeebo/blake3"
)

// oneChunk returns a file that consists of one chunk.
func oneChunk(tb testing.TB, data []byte) (*ChunkedFile, Chunk) {
	tb.Helper()
	f, err := os.Create(filepath.Join(tb.TempDir(), pagesFile))
	check(tb, err)
	file := &ChunkedFile{f: f, size: int64(len(data))}
	tb.Cleanup(file.Close)
	_, err = f.Write(data)
	check(tb, err)
	return file, Chunk{Bytes: file.size, Sum: blake3.Sum256(data)}
}

// FuzzDelta uses its input as a delta, and as the hints and the content of a stream.
func FuzzDelta(f *testing.F) {
	secret := noise(1, 100)
	file, c := oneChunk(f, secret)
	from := seed{file, map[[sumBytes]byte]Chunk{c.Sum: c}}
	decode := func(r io.Reader) ([]byte, error) { return io.ReadAll(&DeltaReader{seed: from, From: r}) }
	f.Add(slices.Concat([]byte{0, 0, 0, 1, 'a', 0, 0, 0, 0}, c.Sum[:], []byte{0, 0, 0, 1, 'b'}))
	f.Add([]byte{255, 255, 255, 255, 1})
	f.Add(c.Sum[:hintBytes])
	f.Fuzz(func(t *testing.T, raw []byte) {
		got, err := decode(bytes.NewReader(raw))
		if len(got) > len(raw)+bytes.Count(raw, c.Sum[:])*len(secret) {
			t.Errorf("a delta of %d bytes yields %d", len(raw), len(got))
		}
		split, splitErr := decode(iotest.OneByteReader(iotest.DataErrReader(bytes.NewReader(raw))))
		if !bytes.Equal(got, split) || (err == nil) != (splitErr == nil) {
			t.Errorf("read whole: %q, %v; byte by byte: %q, %v", got, err, split, splitErr)
		}
		var delta bytes.Buffer
		w, err := NewDeltaWriter(&delta, bytes.NewReader(raw))
		check(t, err)
		for _, part := range [][]byte{secret, raw} {
			_, err := w.Write(part)
			check(t, errors.Join(err, w.Flush()))
		}
		if got, err := decode(&delta); err != nil || !bytes.Equal(got, slices.Concat(secret, raw)) {
			t.Errorf("round trip: %q, %v", got, err)
		}
	})
}

// FuzzUnpack checks that unpack writes the correct chunk or nothing.
func FuzzUnpack(f *testing.F) {
	data := append(make([]byte, 2*blockBytes), "end"...)
	file, c := oneChunk(f, data)
	packed, err := file.Pack(c)
	check(f, err)
	f.Add(packed)
	f.Add([]byte{0, 1, 2})
	f.Fuzz(func(t *testing.T, raw []byte) {
		check(t, file.f.Truncate(0))
		want := data
		if unpack(file.f, bytes.NewReader(raw), c, noise(1, len(data))) != nil && !bytes.Equal(raw, packed) {
			want = nil
		}
		if got, err := os.ReadFile(file.f.Name()); err != nil || !bytes.Equal(got, want) {
			t.Errorf("wrote %d bytes, want %d: %v", len(got), len(want), err)
		}
	})
}
