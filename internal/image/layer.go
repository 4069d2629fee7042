package image

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// freshFor is the grace period during which Prune spares a new, unreferenced layer.
const freshFor = time.Hour

// Layer is what one build step changed, as an OCI layer (an uncompressed tar archive) in the store.
type Layer struct {
	// Digest is "sha256:" and the 64 hex digits of the archive's hash. It is empty if nothing changed.
	Digest string
	// Bytes is the archive's length. The file is sparse, so it may use less disk space.
	Bytes int64
}

func (s *Store) layerDir() string { return filepath.Join(s.cfg.Dir, "layers") }

// layerPath returns the path of the layer with the given digest.
func (s *Store) layerPath(digest string) (string, error) {
	hexed, ok := strings.CutPrefix(digest, "sha256:")
	if !ok || !isHexDigest(hexed) {
		return "", errdefs.Invalidf("layer digest %.128q is not \"sha256:\" and 64 lower-case hex digits", digest)
	}
	return filepath.Join(s.layerDir(), hexed), nil
}

// openLayer opens a layer's archive, or returns ErrNotFound.
func (s *Store) openLayer(digest string) (*os.File, error) {
	path, err := s.layerPath(digest)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(path) //nolint:gosec // a file of the store's own
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errdefs.NotFoundf("layer %s is not in the cache; build the template again", digest)
	}
	if err != nil {
		return nil, fmt.Errorf("open layer %s: %w", digest, err)
	}
	return f, nil
}

// hasLayer reports whether a layer is in the store.
func (s *Store) hasLayer(digest string) bool {
	path, err := s.layerPath(digest)
	if err != nil {
		return false
	}
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular()
}

// storeLayer moves a synced layer file into the store. A step or an image must refer to it within an hour, or Prune deletes it.
func (s *Store) storeLayer(f *os.File, digest string) error {
	to, err := s.layerPath(digest)
	if err != nil {
		return err
	}
	s.layerMu.Lock()
	defer s.layerMu.Unlock()
	s.fresh[digest] = time.Now()
	return durable.Move(f.Name(), to) // an existing file may be damaged
}

// layerChecksum returns the CRC-32C of a layer.
func (s *Store) layerChecksum(digest string) (uint32, error) {
	f, err := s.openLayer(digest)
	if err != nil {
		return 0, err
	}
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_, err = io.Copy(sum, f)
	return sum.Sum32(), errors.Join(err, f.Close())
}

// exhaustedIfFull maps a full disk to ErrExhausted. The message still names the file.
func exhaustedIfFull(err error) error {
	if errors.Is(err, unix.ENOSPC) && errors.Is(err, errdefs.ErrExhausted) { // a refused claim explains itself
		return fullError{err}
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fullError{errdefs.Exhaustedf("the disk is full: %v; free some space and try again", err)}
	}
	return err
}

// fullError distinguishes a full disk from other exhausted resources.
type fullError struct{ error }

func (e fullError) Unwrap() error { return e.error }

func isFull(err error) bool { return errors.As(exhaustedIfFull(err), new(fullError)) }

// hashText returns the hex SHA-256 of a list of strings.
func hashText(parts ...string) string {
	sum := sha256.New()
	for _, part := range parts {
		_, _ = fmt.Fprintf(sum, "%d:%s", len(part), part)
	}
	return hex.EncodeToString(sum.Sum(nil))
}
