package image

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/gzip"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/erofs"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
)

const packBuffer = 1 << 20

// blob caches a layer's digests and sizes, so that later pushes need not compress it to learn them.
type blob struct {
	// DiffID is the digest of the uncompressed archive, and PlainSize is its length in bytes.
	DiffID    string `json:"diff_id"`
	PlainSize int64  `json:"plain_size"`
	// Digest and Size describe the gzipped archive.
	Digest string `json:"digest,omitempty"`
	Size   int64  `json:"size,omitempty"`
}

// pushLayer is a v1.Layer backed by an image's whole tree or by a stored layer.
type pushLayer struct {
	push *pushing
	ctx  context.Context //nolint:containedctx // v1.Layer's methods take no context, and a layer lives for one push
	// from is the digest of the image or layer in file.
	from  string
	file  *os.File
	image bool

	mu sync.Mutex
	// packed is set by pack or measure. path is the compressed file, once it exists.
	packed blob
	path   string
}

func (s *Store) blobDir() string { return filepath.Join(s.cfg.Dir, "blobs") }

func (l *pushLayer) record() string {
	return filepath.Join(l.push.store.blobDir(), strings.TrimPrefix(l.from, "sha256:"))
}

// loadBlob returns the cached digests, or the zero value.
func (l *pushLayer) loadBlob() blob {
	var b blob
	data, err := os.ReadFile(l.record())
	if err != nil || json.Unmarshal(data, &b) != nil {
		return blob{}
	}
	return b
}

func (l *pushLayer) saveBlob() error {
	data, err := json.Marshal(l.packed)
	if err != nil {
		return err
	}
	return l.push.store.replace(l.record(), data)
}

// write writes the uncompressed archive.
func (l *pushLayer) write(w io.Writer) error {
	if !l.image {
		_, err := io.Copy(w, &countReader{ctx: l.ctx, r: io.NewSectionReader(l.file, 0, 1<<62)})
		return err
	}
	t, err := erofs.Read(l.ctx, l.file, l.push.store.cfg.Limits)
	if err != nil {
		return fmt.Errorf("image %s: %w", l.from, err)
	}
	return t.WriteTar(l.ctx, w)
}

// counter hashes and counts the bytes written.
type counter struct {
	sum hash.Hash
	n   int64
}

func newCounter() *counter { return &counter{sum: sha256.New()} }

func (c *counter) Write(p []byte) (int, error) {
	c.n += int64(len(p))
	return c.sum.Write(p)
}

func (c *counter) digest() string { return "sha256:" + hex.EncodeToString(c.sum.Sum(nil)) }

// measure determines the digest and size of the uncompressed archive.
func (l *pushLayer) measure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.packed = l.loadBlob(); l.packed.DiffID != "" {
		return nil
	}
	if !l.image {
		info, err := l.file.Stat()
		if err == nil {
			l.packed = blob{DiffID: l.from, PlainSize: info.Size()}
		}
		return err
	}
	plain := newCounter()
	if err := l.write(plain); err != nil {
		return err
	}
	l.packed = blob{DiffID: plain.digest(), PlainSize: plain.n}
	return l.saveBlob()
}

// pack determines the layer's digests. It compresses the layer unless they are cached.
func (l *pushLayer) pack() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.packed = l.loadBlob(); l.packed.Digest != "" {
		return nil
	}
	l.push.reportMessage("compressing " + l.from)
	result, err := l.packNow()
	if err != nil {
		return err
	}
	l.packed = result
	return l.saveBlob()
}

// packNow compresses the layer into the push's work directory.
func (l *pushLayer) packNow() (result blob, err error) {
	f, err := os.CreateTemp(l.push.work, "blob-")
	if err != nil {
		return blob{}, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	plain, packed := newCounter(), newCounter()
	z := gzip.NewWriter(io.MultiWriter(packed, diskclaim.Writer(l.ctx, f)))
	even := bufio.NewWriterSize(io.MultiWriter(plain, z), packBuffer) // fixed write sizes keep the output deterministic
	if err := l.write(even); err != nil {
		return blob{}, err
	}
	if err := errors.Join(even.Flush(), z.Close()); err != nil {
		return blob{}, err
	}
	l.path = f.Name()
	return blob{DiffID: plain.digest(), PlainSize: plain.n, Digest: packed.digest(), Size: packed.n}, nil
}

// DiffID implements v1.Layer.
func (l *pushLayer) DiffID() (v1.Hash, error) { return v1.NewHash(l.packed.DiffID) }

// Digest implements v1.Layer.
func (l *pushLayer) Digest() (v1.Hash, error) { return v1.NewHash(l.packed.Digest) }

// Size implements v1.Layer.
func (l *pushLayer) Size() (int64, error) { return l.packed.Size, nil }

// MediaType implements v1.Layer.
func (l *pushLayer) MediaType() (types.MediaType, error) { return types.OCILayer, nil }

// Uncompressed implements v1.Layer. A push never calls it.
func (l *pushLayer) Uncompressed() (io.ReadCloser, error) {
	return nil, errdefs.Unsupportedf("layer %s can only be read compressed", l.from)
}

// Compressed implements v1.Layer. A layer with cached digests is compressed here, only if the destination needs it.
func (l *pushLayer) Compressed() (io.ReadCloser, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.path == "" {
		l.push.reportMessage("compressing " + l.from)
		result, err := l.packNow()
		if err != nil {
			return nil, err
		}
		if result != l.packed {
			// Another version of Cloister compressed it differently. Drop the cached digest so that the next push succeeds.
			return nil, errors.Join(
				errdefs.Conflictf("layer %s was compressed to %s before but is %s now; push again", l.from, l.packed.Digest, result.Digest),
				os.Remove(l.record()))
		}
	}
	f, err := os.Open(l.path)
	if err != nil {
		return nil, err
	}
	return &sentFile{File: f, sent: l.push.sent, ctx: l.ctx}, nil
}

// sentFile reports the number of bytes read.
type sentFile struct {
	*os.File
	sent func(int64)
	ctx  context.Context //nolint:containedctx // lives for one upload
}

// Read reads from the file and counts the bytes.
func (s *sentFile) Read(p []byte) (int, error) {
	if s.ctx.Err() != nil {
		return 0, context.Cause(s.ctx)
	}
	n, err := s.File.Read(p)
	s.sent(int64(n))
	return n, err
}

// WriteTo hides the file's own WriteTo, which would let io.Copy bypass Read.
func (s *sentFile) WriteTo(w io.Writer) (int64, error) {
	return io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{s}, make([]byte, packBuffer))
}
