package store

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/erofs"
)

// In format 1, an image's digest is the SHA-256 of its file, and its index has SHA-256 hashes. Later formats derive both from the chunk list.

// indexFile caches the index of format 1 in the image's directory.
const indexFile = "index"

// hashWholeFile returns the digest of format 1.
func hashWholeFile(ctx context.Context, f *os.File) (string, error) {
	sum := sha256.New()
	_, err := io.CopyBuffer(sum, &cancelReader{ctx: ctx, r: io.NewSectionReader(f, 0, math.MaxInt64)}, make([]byte, copyBytes))
	return "sha256:" + hex.EncodeToString(sum.Sum(nil)), err
}

// writeSHAIndex writes the index of format 1.
func (s *Store) writeSHAIndex(ctx context.Context, img *Image, f *os.File, w io.Writer) error {
	cache := filepath.Join(filepath.Dir(f.Name()), indexFile)
	if raw, err := os.ReadFile(cache); err == nil { //nolint:gosec // a file of the store's own
		if _, err := ReadIndex(bytes.NewReader(raw), img.Bytes); err == nil {
			_, err = w.Write(raw)
			return err
		}
	}
	var raw bytes.Buffer
	if err := s.hashChunks(ctx, f, img.Bytes, io.MultiWriter(&raw, w)); err != nil {
		return fmt.Errorf("index image %s: %w", img.Digest, err)
	}
	_ = s.ReplaceFile(cache, raw.Bytes()) // otherwise the next call hashes the image again
	return nil
}

func (s *Store) hashChunks(ctx context.Context, f *os.File, size int64, w io.Writer) error {
	starts, err := erofs.FileOffsets(ctx, f, s.cfg.Limits)
	if err != nil && !errors.Is(err, errdefs.ErrInvalid) { // an image beyond the limits gets chunks of one size
		return err
	}
	buf := make([]byte, maxChunk)
	at := int64(0)
	for _, end := range append(starts, size) {
		for at < end {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			n, err := f.ReadAt(buf[:min(maxChunk, end-at)], at)
			if err != nil {
				return err
			}
			sum := sha256.Sum256(buf[:n])
			entry := binary.BigEndian.AppendUint32(make([]byte, 0, entryBytes), uint32(n)) //nolint:gosec // at most maxChunk
			if _, err := w.Write(append(entry, sum[:sumBytes]...)); err != nil {
				return err
			}
			at += int64(n)
		}
	}
	return nil
}
