package checkpoint

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// SharedDigests returns the SHA-256 of the frames of each shared file. Every node that has such a file can replace it in the bucket, and
// can forge a CRC.
func (h *Held) SharedDigests(ctx context.Context) (map[string]string, error) {
	out := make(map[string]string, len(h.Manifest.SharedBytes))
	for name := range h.Manifest.SharedBytes {
		sum, err := h.store.sharedDigest(ctx, filepath.Join(h.Dir, name))
		if err != nil {
			return nil, err
		}
		out[name] = sum
	}
	return out, nil
}

// knownDigest spares each recovery point the hashing of the files that it has in common with the previous one.
type knownDigest struct {
	file os.FileInfo
	sum  string
}

// maxKnownDigests limits Store.digests, which outlasts the files.
const maxKnownDigests = 1 << 14

func (s *Store) sharedDigest(ctx context.Context, path string) (string, error) {
	f, err := os.Open(path) //nolint:gosec // a name of a manifest
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return "", err
	}
	s.mu.Lock()
	known, ok := s.digests[info.Name()]
	s.mu.Unlock()
	if ok && os.SameFile(known.file, info) && known.file.ModTime().Equal(info.ModTime()) {
		return known.sum, nil
	}
	sum, err := digestOf(ctx, f, info.Size())
	if err != nil {
		return "", err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.digests == nil || len(s.digests) >= maxKnownDigests {
		s.digests = map[string]knownDigest{}
	}
	s.digests[info.Name()] = knownDigest{info, sum}
	return sum, nil
}

func digestOf(ctx context.Context, f *os.File, size int64) (string, error) {
	sum := sha256.New()
	err := frames(ctx, f, size, func(_ int64, frame []byte) error {
		_, err := sum.Write(frame)
		return err
	})
	return hex.EncodeToString(sum.Sum(nil)), err
}

// checkDigest returns ErrConflict if the header has another digest for a received file.
func (im *Import) checkDigest(ctx context.Context, p *part) error {
	want, ok := im.head.Digests[p.pos.File]
	if !ok {
		return nil
	}
	got, err := digestOf(ctx, p.f, p.size)
	if err == nil && got != want {
		return errdefs.Conflictf("the source's copy was replaced or is damaged: it has the digest %s, and had %s when it was stored", got, want)
	}
	return err
}
