package volume

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

// Disk is the node's disk. *pressure.Disk implements it.
type Disk interface {
	// WithClaim returns a context whose writes are admitted for a project, until release is called.
	WithClaim(ctx context.Context, p types.Project) (inner context.Context, release func())
	// Available returns how many more bytes may be allocated in a directory.
	Available(dir string) (int64, error)
	diskclaim.Grower
	// Growable returns by how many bytes the file system of Config.Dir can still grow. It takes them from that of Config.DataDir.
	Growable() int64
}

// withClaim returns a context whose writes are admitted for a volume's project.
func (k *Manager) withClaim(ctx context.Context, id types.VolumeID) (inner context.Context, release func()) {
	var label []byte
	if id.Valid() {
		label, _ = os.ReadFile(k.labelFile(id)) // missing for volumes from before 0.3
	}
	project, _, _ := strings.Cut(string(label), "/")
	return k.cfg.Disk.WithClaim(ctx, pressure.ParseProject(project))
}

// onNodeDisk reports whether a path takes space from the node: in its file system, or in the one that its storage image grows into. The
// files of a volume with a size or on a storage server do not.
func (k *Manager) onNodeDisk(path string) bool {
	return sameFileSystem(k.cfg.Dir, path) || sameFileSystem(k.cfg.DataDir, path) && k.cfg.Disk.Growable() > 0
}

func sameFileSystem(a, b string) bool {
	var one, other unix.Stat_t
	return unix.Stat(a, &one) == nil && unix.Stat(b, &other) == nil && one.Dev == other.Dev
}

// admitted runs a file request, and stops an upload that would use the node's reserve.
func (k *Manager) admitted(id types.VolumeID, q *request, do func(*request) error) error {
	if q.r.Method != http.MethodPut && q.r.Method != http.MethodPost || !k.onNodeDisk(q.root.Name()) {
		return do(q)
	}
	ctx, release := k.withClaim(q.r.Context(), id)
	defer release()
	body := &chargedBody{ReadCloser: q.r.Body, claim: diskclaim.From(ctx)}
	if err := body.claim.Use(diskclaim.EntryBytes); err != nil {
		return err
	}
	q.r.Body = body
	if err := do(q); body.refusal == nil {
		return err
	}
	return body.refusal // the request may have mistaken it for a broken stream
}

// chargedBody is admitted as it arrives. Reserving its declared length would let a stalled client block the disk.
type chargedBody struct {
	io.ReadCloser

	claim   diskclaim.Claim
	refusal error
}

func (b *chargedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if b.refusal == nil {
		b.refusal = b.claim.Use(int64(n))
	}
	if b.refusal != nil {
		return 0, b.refusal
	}
	return n, err
}

// sizedAhead reads the content of a new file, and keeps the file longer than what has been read. XFS reserves up to twice the size of a file
// that writes extend, which would take the node's reserve. The writer must set the final length.
type sizedAhead struct {
	io.Reader
	file *os.File
	read int64
}

func (s *sizedAhead) Read(p []byte) (int, error) {
	const step = 8 << 20
	n, err := s.Reader.Read(p)
	before := s.read / step
	s.read += int64(n)
	var fs unix.Statfs_t
	if s.read/step > before && unix.Fstatfs(int(s.file.Fd()), &fs) == nil && fs.Type == unix.XFS_SUPER_MAGIC {
		_ = s.file.Truncate(s.read + step) // only saves space
	}
	return n, err
}

// admitClone reserves the space for a copy of a volume's files from one directory to another, and returns it.
func (k *Manager) admitClone(ctx context.Context, from types.VolumeID, source, target string) (bytes int64, err error) {
	if !k.onNodeDisk(target) {
		return 0, nil
	}
	if !sameFileSystem(source, target) || sparse.ProbeReflink(filepath.Dir(target), stagingPrefix) != nil {
		if bytes, err = k.measure(ctx, from); err != nil {
			return 0, err
		}
	}
	return bytes, diskclaim.From(ctx).Reserve(bytes)
}
