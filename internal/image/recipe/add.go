package recipe

import (
	"archive/tar"
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"io"
	"regexp"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"
)

// maxWindow limits the memory of a decompressor.
const maxWindow = 128 << 20

var archiveName = regexp.MustCompile(`(?i)\.(tar(\.(gz|bz2|xz|zst))?|tgz|tbz2?|txz|tzst)$`)

// isArchive reports whether ADD unpacks a file. Like Docker, it checks for a tar header. In a listed context it can check only the name.
func (c *Context) isArchive(at string) (bool, error) {
	f, err := c.root.Open(at)
	if errors.Is(err, errElsewhere) {
		return archiveName.MatchString(at), nil
	}
	if err != nil {
		return false, err
	}
	return startsWithTar(f), f.Close()
}

func startsWithTar(file io.Reader) bool {
	plain, err := Decompress(file)
	if err != nil {
		return false
	}
	defer func() { _ = plain.Close() }() // it was only read
	_, err = tar.NewReader(plain).Next()
	return err == nil
}

// Decompress detects and decompresses gzip, bzip2, xz and zstd. It returns other data unchanged.
func Decompress(data io.Reader) (io.ReadCloser, error) {
	r := bufio.NewReader(data)
	head, _ := r.Peek(6) // a shorter file is not compressed
	switch magic := string(head); {
	case strings.HasPrefix(magic, "\x1f\x8b"):
		return gzip.NewReader(r)
	case strings.HasPrefix(magic, "BZh"):
		return io.NopCloser(bzip2.NewReader(r)), nil
	case magic == "\xfd7zXZ\x00":
		z, err := xz.NewReader(r, maxWindow)
		return io.NopCloser(z), err
	case strings.HasPrefix(magic, "\x28\xb5\x2f\xfd"):
		z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
		if err != nil {
			return nil, err
		}
		return z.IOReadCloser(), nil
	}
	return io.NopCloser(r), nil
}
