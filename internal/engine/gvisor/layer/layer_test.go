package layer

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// TestLayerOfSmallFiles checks that a file needs no buffer of its own. A package installation writes tens of thousands.
func TestLayerOfSmallFiles(t *testing.T) {
	const files, maxPerFile = 1000, 64 << 10
	var tree bytes.Buffer
	w := tar.NewWriter(&tree)
	content := append(binary.LittleEndian.AppendUint64(nil, 1), make([]byte, segmentBytes)...)
	binary.NativeEndian.PutUint64(content[16:], 1) // the end of the one segment
	var err error
	for i := range files {
		err = errors.Join(err, w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: fmt.Sprint("./", i), Size: int64(len(content))}))
		_, _ = w.Write(content) // the next call reports an error
	}
	dir := t.TempDir()
	disk, diskErr := os.Create(filepath.Join(dir, "disk"))
	out, outErr := os.Create(filepath.Join(dir, "layer"))
	defer closefds.All([]*os.File{disk, out})
	if err := errors.Join(err, w.Close(), diskErr, outErr, disk.Truncate(1)); err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := Write(out, &tree, disk); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) / files; got > maxPerFile {
		t.Errorf("allocated %d bytes per file, want at most %d", got, maxPerFile)
	}
	if got := len(readLayerNames(t, out)); got != files {
		t.Errorf("the layer has %d files, want %d", got, files)
	}
}

// sampleTree returns an archive like those of the sentry.
func sampleTree(tb testing.TB, kind int) []byte {
	tb.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	content := append(binary.LittleEndian.AppendUint64(nil, 5000), make([]byte, segmentBytes)...)
	binary.NativeEndian.PutUint64(content[16:], 4096) // the end of the one segment
	for _, h := range [][]*tar.Header{
		{{Typeflag: tar.TypeDir, Name: "./"}, {Typeflag: tar.TypeReg, Name: "./a", Size: int64(len(content))}},
		{{Typeflag: tar.TypeReg, Name: "./b", Size: int64(len(content))}, {Typeflag: tar.TypeLink, Name: "./a", Linkname: "./b"}},
		{
			{Typeflag: tar.TypeDir, Name: "./d/", PAXRecords: map[string]string{opaqueXattr: "y"}},
			{Typeflag: tar.TypeChar, Name: "./gone"},
			{Typeflag: tar.TypeSymlink, Name: "./s", Linkname: "../../x"},
		},
	}[kind] {
		if err := w.WriteHeader(h); err != nil {
			tb.Fatal(err)
		}
		if h.Typeflag == tar.TypeReg {
			if _, err := w.Write(content); err != nil {
				tb.Fatal(err)
			}
		}
	}
	if err := w.Close(); err != nil {
		tb.Fatal(err)
	}
	return b.Bytes()
}

// readLayerNames returns the names in a layer.
func readLayerNames(tb testing.TB, f *os.File) map[string]bool {
	tb.Helper()
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		tb.Fatal(err)
	}
	out := map[string]bool{}
	for tr := tar.NewReader(f); ; {
		h, err := tr.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			tb.Fatalf("the layer cannot be read: %v", err)
		}
		out[h.Name] = true
	}
}

// FuzzLayer passes arbitrary sentry archives to the layer writer.
func FuzzLayer(f *testing.F) {
	for i := range 3 {
		f.Add(sampleTree(f, i))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		out, disk := tempFile(t, nil), tempFile(t, make([]byte, 8192))
		if err := Write(out, bytes.NewReader(raw), disk); err != nil {
			return
		}
		if st, err := out.Stat(); err != nil || st.Size()%tarBlock != 0 {
			t.Errorf("a layer of %d bytes, %v", st.Size(), err)
		}
		for name := range readLayerNames(t, out) {
			if filepath.IsAbs(name) || name != "./" && !filepath.IsLocal(name) {
				t.Errorf("the layer names %q", name)
			}
		}
	})
}

func tempFile(t *testing.T, content []byte) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	if _, err := f.Write(content); err != nil {
		t.Fatal(err)
	}
	return f
}
