package volume

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	// minHole is the size below which a hole is sent as zeros.
	minHole = 64 << 10
	// maxExtents keeps a sparse map below the size that archive/tar reads. The last extent then reaches to the end of the data.
	maxExtents = 16 << 10
	tarBlock   = 512
)

type extent struct{ at, length int64 }

// dataExtents returns the ranges of a file to send, and their total size.
func dataExtents(f *os.File, size int64) (all []extent, total int64, err error) {
	err = sparse.Extents(f, size, func(at, length int64) error {
		end := min(at+length, size)
		if n := len(all) - 1; n >= 0 && (len(all) == maxExtents || at-all[n].at-all[n].length < minHole) {
			at, total, all = all[n].at, total-all[n].length, all[:n]
		}
		all, total = append(all, extent{at, end - at}), total+end-at
		return nil
	})
	return all, total, err
}

// sendSparse sends a file in GNU tar's sparse format 0.1, which nodes of every release read. archive/tar drops the records of that format
// when it writes, so they get a random prefix until the header is encoded.
func (s *treeSender) sendSparse(f *os.File, h tar.Header, data []extent, total int64) error {
	const prefix = "GNU.sparse"
	var sparseMap, encoded bytes.Buffer
	for _, e := range data {
		fmt.Fprintf(&sparseMap, "%d,%d,", e.at, e.length)
	}
	fmt.Fprintf(&sparseMap, "%d,0", h.Size)
	placeholder := rand.Text()[:len(prefix)]
	h.PAXRecords[placeholder+".map"], h.PAXRecords[placeholder+".numblocks"] = sparseMap.String(), strconv.Itoa(len(data)+1)
	h.PAXRecords[placeholder+".size"], h.Size = strconv.FormatInt(h.Size, 10), total
	if err := tar.NewWriter(&encoded).WriteHeader(&h); err != nil {
		return err
	}
	parts := []io.Reader{bytes.NewReader(bytes.ReplaceAll(encoded.Bytes(), []byte(placeholder), []byte(prefix)))}
	for _, e := range data {
		parts = append(parts, padded(io.NewSectionReader(f, e.at, e.length), e.length))
	}
	if err := s.to.Flush(); err != nil {
		return err
	}
	_, err := io.Copy(s.raw, io.MultiReader(append(parts, io.LimitReader(zeros{}, -total&(tarBlock-1)))...))
	return err
}

// padded reads exactly size bytes, even from a file that was truncated concurrently.
func padded(r io.Reader, size int64) io.Reader {
	return io.LimitReader(io.MultiReader(r, zeros{}), size)
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }
