package vmimages

import (
	"archive/zip"
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/ulikunitz/xz"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// xzWithDictionary returns an xz stream of one sector whose block header declares a dictionary of 2^bits bytes.
func xzWithDictionary(t *testing.T, bits byte) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "disk.xz")
	writeTo(t, path, func(w io.Writer) (io.WriteCloser, error) { return xz.NewWriter(w) }, make([]byte, sectorBytes))
	stream, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	header := stream[12:24] // size, flags, filter id, size of the properties, dictionary, padding, CRC32
	header[4] = (bits - 12) * 2
	binary.LittleEndian.PutUint32(header[8:], crc32.ChecksumIEEE(header[:8]))
	return stream
}

// zstdWithWindow returns a zstd frame of one sector that declares a window of 2^bits bytes.
func zstdWithWindow(bits byte) []byte {
	const lastRLEBlock = 1 | 1<<1
	block := binary.LittleEndian.AppendUint32(nil, sectorBytes<<3|lastRLEBlock) // the fourth byte is the repeated value
	return append([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, (bits - 10) << 3}, block...)
}

// TestUnpackingHasAMemoryLimit checks that a small file cannot make the server allocate the memory that its header declares.
func TestUnpackingHasAMemoryLimit(t *testing.T) {
	im := New(newCluster(), Config{Dir: t.TempDir()})
	for name, tt := range map[string]struct {
		file []byte
		want error
	}{
		"xz -9":                 {xzWithDictionary(t, 26), nil},
		"xz, 1 GiB":             {xzWithDictionary(t, 30), errdefs.ErrInvalid},
		"xz, 1 GiB in stream 2": {bytes.Join([][]byte{xzWithDictionary(t, 20), xzWithDictionary(t, 30)}, nil), errdefs.ErrInvalid},
		"zstd --long":           {zstdWithWindow(27), nil},
		"zstd, 512 MiB":         {zstdWithWindow(29), errdefs.ErrInvalid},
	} {
		path := filepath.Join(t.TempDir(), "disk")
		if err := os.WriteFile(path, tt.file, 0o600); err != nil {
			t.Fatal(err)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, drop, err := im.plain(t.Context(), path, im.newScratch(t.Context()))
		drop()
		runtime.ReadMemStats(&after)
		if allocated := (after.TotalAlloc - before.TotalAlloc) >> 20; !errors.Is(err, tt.want) || allocated > 300 {
			t.Errorf("%s: %v after allocating %d MiB; want %v", name, err, allocated, tt.want)
		}
	}
}

func TestZipDirectoryHasALimit(t *testing.T) {
	var archive bytes.Buffer
	z := zip.NewWriter(&archive)
	for range maxZipDirectory/60_000 + 2 {
		if _, err := z.CreateHeader(&zip.FileHeader{Name: "dir/", Comment: strings.Repeat("x", 60_000)}); err != nil {
			t.Fatal(err)
		}
	}
	path := filepath.Join(t.TempDir(), "disk.zip")
	if err := errors.Join(z.Close(), os.WriteFile(path, archive.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	im := New(newCluster(), Config{Dir: t.TempDir()})
	_, drop, err := im.plain(t.Context(), path, im.newScratch(t.Context()))
	defer drop()
	if !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "list of files") {
		t.Errorf("%v; want an error about the list of files", err)
	}
}

func TestTwoFilesAreUnpackedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		im, path := New(newCluster(), Config{Dir: dir}), filepath.Join(dir, "packed")
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		var started atomic.Int32
		finish := make(chan struct{})
		slow := &kind{unpack: func(*os.File, int64) (io.Reader, error) {
			started.Add(1)
			<-finish
			return nil, io.ErrUnexpectedEOF
		}}
		for range 3 {
			go func() { _ = im.extract(t.Context(), slow, path, nil, im.newScratch(t.Context())) }()
		}
		synctest.Wait()
		first := started.Load()
		close(finish)
		synctest.Wait()
		if first != 2 || started.Load() != 3 {
			t.Errorf("%d files were unpacked at once, and %d in total; want 2 and 3", first, started.Load())
		}
	})
}
