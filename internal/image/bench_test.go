package image

import (
	"archive/tar"
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/image/store"
)

// benchDir puts the store of benchmarks on the file system of interest.
var benchDir = flag.String("bench.dir", "", "keep the benchmark's store below this directory")

const (
	benchFiles = 15_000
	benchBytes = 342 << 20
)

// benchStore has a base image of the size of the default template: 15,000 files, 342 MiB.
func benchStore(b *testing.B) (*Store, store.Image) {
	b.Helper()
	dir, err := os.MkdirTemp(*benchDir, "bench-") //nolint:usetesting // on the file system of interest
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = os.RemoveAll(dir) })
	s, err := New(Config{Dir: filepath.Join(dir, "store")})
	if err != nil {
		b.Fatal(err)
	}
	data := make([]byte, 2*benchBytes/benchFiles)
	random := rand.NewChaCha8([32]byte{})
	root := filepath.Join(dir, "root")
	for i := range benchFiles {
		_, _ = random.Read(data)
		at := filepath.Join(root, strconv.Itoa(i%100), strconv.Itoa(i))
		if i < 100 {
			err = os.MkdirAll(filepath.Dir(at), 0o755)
		}
		if err != nil {
			b.Fatal(err)
		}
		if err := os.WriteFile(at, data[:len(data)*(i%101)/100], 0o600); err != nil {
			b.Fatal(err)
		}
	}
	img, err := s.Build(b.Context(), Request{Sources: []string{"dir:" + root}}, nil)
	if err != nil {
		b.Fatal(err)
	}
	return s, img.Image
}

// benchLayer creates a small layer that is different for each i.
func benchLayer(b *testing.B, s *Store, i int) string {
	b.Helper()
	r := s.NewRecorder()
	l, err := r.Add(b.Context(), bytes.NewReader(tarOf(b, "app/main.py", strconv.Itoa(i), "7/7", "changed", "50/.wh.50", "")))
	if err != nil {
		b.Fatal(err)
	}
	if err := r.Close(); err != nil {
		b.Fatal(err)
	}
	return l.Digest
}

// BenchmarkCompose puts a small layer on a base of 342 MiB. disk-MiB is the disk space per image, provided that nothing else writes to the
// same file system. Measured on 2 busy cores, 5 rounds: ext4 1.5 s and a full copy of the image, XFS with reflinks (a loop device) 0.7 s
// and 1.2 MiB.
func BenchmarkCompose(b *testing.B) {
	s, img := benchStore(b)
	before := usedBytes(b, s.cfg.Dir)
	i := 0
	for b.Loop() {
		b.StopTimer()
		layer := benchLayer(b, s, i)
		i++
		b.StartTimer()
		if _, err := s.Compose(b.Context(), img.Digest, []string{layer}, nil); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(usedBytes(b, s.cfg.Dir)-before)/float64(i)/(1<<20), "disk-MiB/op")
}

// BenchmarkComposeAgain measures a cache hit.
func BenchmarkComposeAgain(b *testing.B) {
	s, img := benchStore(b)
	layers := []string{benchLayer(b, s, 0), benchLayer(b, s, 1)}
	if _, err := s.Compose(b.Context(), img.Digest, layers, nil); err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		if _, err := s.Compose(b.Context(), img.Digest, layers, nil); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkRecord records a layer from an archive of 100 MiB in 5,000 files, 90% of which were in the previous archive.
func BenchmarkRecord(b *testing.B) {
	s, _ := benchStore(b)
	first, second := benchArchive(b, 4500), benchArchive(b, 5000)
	b.SetBytes(int64(len(second)))
	for b.Loop() {
		b.StopTimer()
		r := s.NewRecorder()
		if _, err := r.Add(b.Context(), bytes.NewReader(first)); err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
		if _, err := r.Add(b.Context(), bytes.NewReader(second)); err != nil {
			b.Fatal(err)
		}
		b.StopTimer()
		if err := r.Close(); err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
	}
}

func benchArchive(b *testing.B, files int) []byte {
	b.Helper()
	var buf bytes.Buffer
	w := tar.NewWriter(&buf)
	data := make([]byte, 20<<10)
	random := rand.NewChaCha8([32]byte{1})
	for i := range files {
		_, _ = random.Read(data)
		hdr := &tar.Header{Name: fmt.Sprintf("d%d/f%d", i%50, i), Size: int64(len(data)), ModTime: time.Unix(1_700_000_000, 0)}
		if err := w.WriteHeader(hdr); err != nil {
			b.Fatal(err)
		}
		if _, err := w.Write(data); err != nil {
			b.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		b.Fatal(err)
	}
	return buf.Bytes()
}

// BenchmarkImport imports an image that adds a small layer to a base of 342 MiB, into a store that has the base. moved-MiB is what the
// source sends per image, and disk-MiB is as in BenchmarkCompose. The time includes the source's hashing for the index. of-full is that
// time as a fraction of the import of the base, which reads it from a local file.
func BenchmarkImport(b *testing.B) {
	from, under := benchStore(b)
	to, err := New(Config{Dir: from.cfg.Dir + "-second"})
	if err != nil {
		b.Fatal(err)
	}
	timed := func(img store.Image) (int64, time.Duration) {
		began := time.Now()
		moved, err := fetch(b, from, to, img.Digest, img.Bytes)
		if err != nil {
			b.Fatal(err)
		}
		return moved, time.Since(began)
	}
	_, full := timed(under)
	var moved, disk int64
	var took time.Duration
	for i := 0; b.Loop(); i++ {
		img, err := from.Compose(b.Context(), under.Digest, []string{benchLayer(b, from, i)}, nil)
		if err != nil {
			b.Fatal(err)
		}
		before := usedBytes(b, to.cfg.Dir)
		n, d := timed(img)
		moved, disk, took = moved+n, disk+usedBytes(b, to.cfg.Dir)-before, took+d
	}
	b.ReportMetric(float64(took)/float64(b.N), "ns/op")
	b.ReportMetric(float64(took)/float64(b.N)/float64(full), "of-full")
	b.ReportMetric(float64(moved)/float64(b.N)/(1<<20), "moved-MiB")
	b.ReportMetric(float64(disk)/float64(b.N)/(1<<20), "disk-MiB")
}
