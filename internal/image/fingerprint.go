package image

import (
	"archive/tar"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"github.com/zeebo/blake3"

	"github.com/cloister-dev/cloister/internal/image/erofs"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/erofsattr"
)

// Fingerprint hashes parts of an image without reading the files. It ignores modification times. A package manager's layer from one image
// fits another if both have the same System, and the same files Under that layer.
type Fingerprint struct {
	store  *Store
	digest string
	tree   *tree.Tree
	chunks *store.ChunkedFile
}

// Fingerprint reads the metadata of an image. Errors: ErrNotFound.
func (s *Store) Fingerprint(ctx context.Context, digest string) (*Fingerprint, error) {
	c, err := s.OpenChunked(ctx, digest)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.File().Close() }() // read-only
	fp := &Fingerprint{store: s, digest: digest, chunks: c}
	fp.tree, err = erofs.Read(ctx, c.File(), s.cfg.Limits)
	return fp, err
}

// isSystem reports whether a package manager may depend on a path, given that it may depend on the parent. It omits the places where images
// store their applications.
func isSystem(dir, name string) bool {
	switch dir {
	case "":
		return name == "bin" || name == "sbin" || name == "etc" || name == "usr" || name == "var" || strings.HasPrefix(name, "lib")
	case "/usr":
		return name != "src"
	case "/usr/local":
		return name == "etc" || name == "share" || strings.HasPrefix(name, "lib")
	case "/usr/local/share":
		return name == "ca-certificates" || name == "keyrings"
	case "/usr/local/lib", "/usr/local/lib64": // ldconfig reads the libraries
		return name != "node_modules" && name != "ruby" && !strings.HasPrefix(name, "python")
	case "/var":
		return name != "tmp" && name != "www"
	}
	return true
}

// System returns a hash of the files that a package manager depends on.
func (fp *Fingerprint) System() string {
	sum := blake3.New()
	fp.write(sum, "", fp.tree.Root, isSystem)
	return hex.EncodeToString(sum.Sum(nil))
}

// Under returns a hash of the files that a stored layer would replace, change or delete.
func (fp *Fingerprint) Under(layer string) (string, error) {
	f, err := fp.store.openLayer(layer)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // read-only
	sum := blake3.New()
	for archive := tar.NewReader(f); ; {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return hex.EncodeToString(sum.Sum(nil)), nil
		} else if err != nil {
			return "", fmt.Errorf("read layer %s: %w", layer, err)
		}
		dir, name := path.Split(path.Clean("/" + h.Name))
		if name = strings.TrimPrefix(name, ".wh."); name == ".wh..opq" {
			name = ""
		}
		fp.write(sum, dir+name, fp.tree.LookupLink(dir+name), func(string, string) bool { return h.Typeflag != tar.TypeDir })
	}
}

// write describes a node, which may be nil, and its selected descendants to a hash.
func (fp *Fingerprint) write(sum io.Writer, at string, n *tree.Node, selected func(dir, name string) bool) {
	if n == nil {
		return
	}
	off, size := erofs.Location(n.Content)
	chunks, err := fp.chunks.Slice(off, size)
	if err != nil {
		chunks = store.ChunkList(fp.digest) // equals no other image's file
	}
	_, _ = fmt.Fprintf(sum, "%s\x00%s\x00%o %d %d %d %d %s", at, n.Target, n.Mode, n.UID, n.GID, n.Rdev, n.Size(), []byte(chunks))
	_, _ = sum.Write(erofsattr.Encode(n.Xattrs))
	for _, name := range n.Names() {
		if selected(at, name) {
			fp.write(sum, at+"/"+name, n.Child(name), selected)
		}
	}
}
