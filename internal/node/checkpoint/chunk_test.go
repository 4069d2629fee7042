package checkpoint

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const pagesFile = "pages"

func check(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func noise(seed byte, n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

func addPages(t *testing.T, s *Store, id string, m Manifest, data []byte) {
	t.Helper()
	st, err := s.Begin(id)
	check(t, err)
	check(t, os.WriteFile(filepath.Join(st.Dir(), pagesFile), data, fileMode))
	_, err = s.Commit(st, m)
	check(t, err)
}

// copyChunks imports a checkpoint of addPages, and returns the bytes that it has requested. network can change the response.
func copyChunks(t *testing.T, from, to *Store, id string, network func([]byte) []byte) (requested int, err error) {
	t.Helper()
	held, err := from.Hold(id)
	check(t, err)
	defer held.Release()
	f, err := held.Open(pagesFile)
	check(t, err)
	defer f.Close()
	var index []Chunk
	check(t, f.Scan(t.Context(), func(c Chunk) error { index = append(index, c); return nil }))
	index, err = ReadIndex(bytes.NewReader(EncodeIndex(index)), f.Size())
	check(t, err)
	im := startImport(t, to, id)
	defer im.Close()
	check(t, im.Begin(&Head{Manifest: held.Manifest}))
	_, _, err = im.Next(t.Context())
	check(t, err)
	err = im.ReceiveChunks(t.Context(), index, func(missing []Chunk) (io.Reader, error) {
		var all []byte
		for _, c := range missing {
			packed, err := f.Pack(c)
			check(t, err)
			all = append(all, packed...)
		}
		requested = len(all)
		return bytes.NewReader(network(all)), nil
	})
	if err == nil {
		_, err = im.Commit(nil)
		want, _ := os.ReadFile(filepath.Join(held.Dir, pagesFile))
		if got, err := os.ReadFile(filepath.Join(to.path(id), stateDir, pagesFile)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the copy of %s differs: %v", id, err)
		}
	}
	return requested, err
}

func TestChunksSurviveEdits(t *testing.T) {
	from, to, data := open(t, t.TempDir()), open(t, t.TempDir()), noise(1, 22<<20+123)
	addPages(t, to, "seed", manifest(), data)
	for i, edit := range []func(){
		func() { data = slices.Insert(data, 0, noise(2, 3*blockBytes)...) },
		func() { data[9<<20]++ },
		func() { data = slices.Delete(data, 5<<20, 6<<20) },
		func() { clear(data[12<<20 : 12<<20+5*blockBytes]) },
		func() { data = slices.Insert(data, 20<<20, make([]byte, 2*maxChunk)...) },
		func() { data = append(data, make([]byte, 1<<20)...) },
	} {
		edit()
		addPages(t, from, strconv.Itoa(i), manifest(), data)
		if n, err := copyChunks(t, from, to, strconv.Itoa(i), bytes.Clone); err != nil || n > MaxPacked {
			t.Errorf("edit %d: requested %d bytes: %v", i, n, err)
		}
	}
}

// TestChunksResume also checks that the checkpoint of another project is no seed.
func TestChunksResume(t *testing.T) {
	from, to, data, foreign := open(t, t.TempDir()), open(t, t.TempDir()), noise(1, 20<<20), manifest()
	foreign.Project = "other"
	addPages(t, to, "foreign", foreign, data)
	addPages(t, from, "one", manifest(), data)
	n, err := copyChunks(t, from, to, "one", func(b []byte) []byte { return b[:len(b)*3/4] })
	if n < len(data) || !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("interrupted: requested %d bytes: %v", n, err)
	}
	n, err = copyChunks(t, from, to, "one", func(b []byte) []byte { b[len(b)-1]++; return b })
	if n > len(data)*3/4 || !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("corrupted: requested %d bytes: %v", n, err)
	}
	partial, err := os.OpenFile(filepath.Join(to.dir, partialPrefix+"one", partDir, pagesFile), os.O_WRONLY, 0)
	check(t, err)
	_, err = partial.WriteAt(zeros[:], 10<<20) // lost in a crash
	check(t, errors.Join(err, partial.Close()))
	_, err = copyChunks(t, from, to, "one", bytes.Clone)
	check(t, err)
}

func FuzzReadIndex(f *testing.F) {
	f.Add(EncodeIndex([]Chunk{{Bytes: blockBytes}, {Off: 3 * blockBytes, Bytes: 1}}))
	f.Add(EncodeIndex([]Chunk{{Off: 1 << 62, Bytes: 1 << 62}}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		const size = 4 * maxChunk
		chunks, _ := ReadIndex(bytes.NewReader(raw), size)
		end := int64(0)
		for _, c := range chunks {
			if c.Off < end || c.Off > size || c.Bytes <= 0 || c.Bytes > maxChunk || c.Off+c.Bytes > size {
				t.Fatalf("accepted %+v after offset %d", c, end)
			}
			end = c.Off + c.Bytes
		}
	})
}
