// Package vmimages imports and stores the disk images from which VMs are created.
//
// Image files are immutable and named by their digest, so images of several projects can share one file. A file is deleted when no image,
// VM or workshop uses it. mu is held while files are added or deleted.
package vmimages

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"golang.org/x/sync/semaphore"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/vms/catalog"
)

// Records stores image records. Methods that return no error read memory only.
type Records interface {
	DiskImages() []types.DiskImage
	DiskImageNamed(p types.Project, name string) (types.DiskImage, bool)
	CreateDiskImage(ctx context.Context, im types.DiskImage) error
	DeleteDiskImage(ctx context.Context, im types.DiskImage) error
	// VMs returns all VMs, which may still need the file of a deleted image.
	VMs() []types.VM
}

// uploads provides the files that clients have uploaded.
type uploads interface {
	HoldUpload(ctx context.Context, hash string) (path string, release func(), err error)
}

// Convert converts a disk file from the format vmdk, vdi, vpc, vhdx or raw to a qcow2 file of at most maxBytes.
// Errors: ErrUnsupported if qemu-img is not installed.
type Convert func(ctx context.Context, from, format, to string, maxBytes int64) error

// Debian builds a disk from the packages of a Debian suite in an empty directory. It calls report with the progress, from 0 to 1.
type Debian func(ctx context.Context, suite, dir string, report func(done float64)) (disk string, err error)

// Replicate returns once a majority of the servers has a copy of a file. They retain it until release is called, and then while a record
// names its digest.
type Replicate func(ctx context.Context, digest, path string) (release func(), err error)

// Config holds the dependencies of the image manager. Records is nil on a node, which then manages no images.
type Config struct {
	Records Records
	Uploads uploads
	// Workshops may be nil. Their files are stored here too, so that they are replicated and count in quotas.
	Workshops interface{ Workshops() []types.Workshop }
	// Dir is the directory of the image files.
	Dir string
	// Outbound restricts the URLs that callers other than cluster administrators may import from.
	Outbound safedial.Rules
	Convert  Convert
	ReadHead ReadHead
	// Debian is nil if this server cannot build images from packages.
	Debian Debian
	// Replicate is nil on a single server.
	Replicate Replicate
}

// Manager manages the disk images of a cluster. It is safe for concurrent use.
type Manager struct {
	cluster *cluster.Cluster
	cfg     Config
	imports jobs
	// unpacking has one slot for each file that is being decompressed or converted.
	unpacking *semaphore.Weighted

	mu sync.Mutex
	// counted has the sizes that are counted in quotas.
	counted map[file]int64
}

// New returns the image manager of a cluster.
func New(cl *cluster.Cluster, cfg Config) *Manager {
	im := &Manager{
		cluster: cl, cfg: cfg, unpacking: semaphore.NewWeighted(maxUnpacking),
		imports: jobs{all: make(map[string]*job), activeIn: make(map[types.Project]int)},
	}
	if cfg.Records != nil {
		im.recount()
	}
	return im
}

// State is the import state of an image.
type State string

// The states of an image.
const (
	Ready     State = "ready"
	Importing State = "making"
	Failed    State = "failed"
	// Missing means that the server has lost the file. Nodes that have a copy can still create VMs from it.
	Missing State = "missing"
)

// Image is a ready image, or an import that is running or has failed.
type Image struct {
	types.DiskImage
	State State
	// Reason explains a failure. Progress is the completed fraction of the import, or 0 if unknown.
	Reason   string
	Progress float64
}

// Request describes an image to create.
type Request struct {
	Name            string
	Family, Version string
	// Exactly one source must be set: File is the client's name for an upload, URL a download, and Debian a suite to build from.
	File, URL, Debian string
	// Catalog, the name of a cloud image, and Disk are further sources.
	Catalog string
	Disk    *Disk
	// Checksums is the URL of a list against which URL is verified, or empty.
	Checksums string
	// By is the ID of the caller's key, or empty for root.
	By string
	// Anywhere allows a URL on this host or in a private network. It is for cluster administrators.
	Anywhere bool
}

// maxVersion limits the version string of an image, in bytes.
const maxVersion = 64

var nameForm = regexp.MustCompile(`^[a-z0-9]([a-z0-9._-]{0,126}[a-z0-9])?$`)

// Create creates an image. It imports an uploaded file before it returns, and a URL or a Debian suite in the background.
// Errors: ErrInvalid if the file is not a usable disk, ErrConflict if the name is taken, ErrUnsupported if a required tool is missing,
// ErrExhausted if the project's quota or the server's disk is full.
func (im *Manager) Create(ctx context.Context, req Request) (Image, error) {
	if im.cfg.Records == nil {
		return Image{}, errdefs.Unsupportedf("images are managed by the cluster's server; send the request there")
	}
	if !nameForm.MatchString(req.Name) {
		return Image{}, errdefs.Invalidf("image name %.140q: must be 1 to 128 characters of a-z, 0-9, '.', '_' and '-', for example debian-12", req.Name)
	}
	if req.Family != "" && !nameForm.MatchString(req.Family) {
		return Image{}, errdefs.Invalidf("family %.140q: must have the form of an image name, for example debian", req.Family)
	}
	if len(req.Version) > maxVersion || strings.ContainsFunc(req.Version, unicode.IsControl) {
		return Image{}, errdefs.Invalidf("version %.140q: must be at most %d characters, for example 12.8", req.Version, maxVersion)
	}
	if err := req.resolveSource(); err != nil {
		return Image{}, err
	}
	out := types.DiskImage{Name: req.Name, Family: req.Family, Version: req.Version, Project: types.ScopeOf(ctx).Project(), CreatedAt: time.Now().UTC(), CreatedBy: req.By}
	if _, taken := im.cfg.Records.DiskImageNamed(out.Project, req.Name); taken {
		return Image{}, errdefs.Conflictf("image %s already exists in this project", req.Name)
	}
	if err := im.cluster.AwaitUsage(ctx, out.Project, ""); err != nil {
		return Image{}, err
	}
	if err := os.MkdirAll(im.cfg.Dir, 0o700); err != nil {
		return Image{}, fmt.Errorf("create image directory: %w", err)
	}
	switch {
	case req.URL != "":
		return im.fetch(ctx, &out, &req)
	case req.Disk != nil:
		return im.save(ctx, &out, req.Disk)
	case req.Debian != "":
		out.Keyboard = "us"
		return im.build(ctx, &out, req.Debian)
	}
	path, release, err := im.cfg.Uploads.HoldUpload(ctx, req.File)
	if err != nil {
		return Image{}, err
	}
	defer release()
	if err := im.importFile(ctx, &out, path, im.newScratch(ctx)); err != nil {
		return Image{}, err
	}
	return Image{DiskImage: out, State: Ready}, nil
}

// resolveSource checks that the request has one source, and looks up the URLs of a catalog image.
func (r *Request) resolveSource() error {
	sources := len(slices.DeleteFunc([]string{r.File, r.URL, r.Debian, r.Catalog}, func(s string) bool { return s == "" }))
	if r.Disk != nil {
		sources++
	}
	switch {
	case sources != 1:
		return errdefs.Invalidf("image %s: expected exactly one of an uploaded file, a URL, a Debian suite, a catalog name or a VM, got %d", r.Name, sources)
	case r.Checksums != "" && r.URL == "":
		return errdefs.Invalidf("image %s: checksums apply only to a URL", r.Name)
	case r.Catalog == "":
		return nil
	}
	e, err := catalog.Find(r.Catalog)
	r.URL, r.Checksums = e.URL, e.Checksums
	return err
}

// importFile creates an image from a file, which it leaves in place. It releases space.
func (im *Manager) importFile(ctx context.Context, out *types.DiskImage, path string, space *scratch) error {
	defer space.release()
	plain, drop, err := im.plain(ctx, path, space)
	defer drop()
	if err == nil {
		err = describe(ctx, plain, out)
	}
	if err == nil {
		im.detectBoot(ctx, plain, out)
	}
	if err == nil {
		err = space.store(ctx, plain, file{out.Project, out.Digest}, out.Bytes, func() error { return im.cfg.Records.CreateDiskImage(ctx, *out) })
	}
	if err != nil {
		return fmt.Errorf("image %s: %w", out.Name, err)
	}
	im.emit(ctx, "image_created", out, "created")
	return nil
}

// store replicates the file at path and adds it to the directory. It then calls record, which must store a record that names the file.
func (s *scratch) store(ctx context.Context, path string, f file, size int64, record func() error) error {
	im := s.images
	if err := durable.SyncTree(path); err != nil { // not under mu, because it can take minutes
		return fmt.Errorf("store the file: %w", err)
	}
	if im.cfg.Replicate != nil {
		release, err := im.cfg.Replicate(ctx, f.digest, path)
		if err != nil {
			return err
		}
		defer release()
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	s.release() // the file replaces the temporary ones in the quota
	if err := s.count(size - im.counted[f]); err != nil {
		return err
	}
	if err := im.link(path, f.digest); err != nil {
		return fmt.Errorf("store the file: %w", err)
	}
	if err := record(); errors.Is(err, store.ErrUnconfirmed) {
		return err // the record may name the file
	} else if err != nil {
		return errors.Join(err, im.drop(f.digest))
	}
	im.recount()
	s.release()
	return nil
}

// describe reads a whole file and sets the size, format and digest in out.
func describe(ctx context.Context, path string, out *types.DiskImage) error {
	f, err := os.Open(path) //nolint:gosec // named by the server
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing was written
	info, err := f.Stat()
	if err != nil {
		return err
	}
	out.Bytes = info.Size()
	if out.Format, out.DiskBytes, err = formatOf(f, info.Size()); err != nil {
		return err
	}
	hash := sha256.New()
	if _, err := io.Copy(hash, contextReader{ctx, f}); err != nil {
		return err
	}
	out.Digest = "sha256:" + hex.EncodeToString(hash.Sum(nil))
	return nil
}

// contextReader is a reader that fails once its context is canceled.
type contextReader struct {
	ctx  context.Context //nolint:containedctx // lives for one copy
	from io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.from.Read(p)
}

func (im *Manager) path(digest string) string {
	return filepath.Join(im.cfg.Dir, strings.TrimPrefix(digest, "sha256:"))
}

// link hard-links a file into the image directory. Uploads are on the same file system and remain usable. It replaces an existing
// file, which may be damaged. It requires mu.
func (im *Manager) link(from, digest string) error {
	if err := os.MkdirAll(im.cfg.Dir, 0o700); err != nil {
		return err
	}
	next := filepath.Join(im.cfg.Dir, workPrefix+rand.Text())
	defer func() { _ = os.Remove(next) }() // a rename between two links of one file leaves both
	if err := durable.Link(from, next); err != nil {
		return err
	}
	return durable.Move(next, im.path(digest))
}

// withState returns a recorded image with the state of its file.
func (im *Manager) withState(i types.DiskImage) Image {
	if info, err := os.Stat(im.path(i.Digest)); errors.Is(err, os.ErrNotExist) || err == nil && info.Size() < i.Bytes {
		return Image{DiskImage: i, State: Missing, Reason: "the server lacks the image's file: remove the image, and add it again"}
	}
	return Image{DiskImage: i, State: Ready}
}

// DeleteIfUnused deletes image files unless an image, a VM or a workshop still uses them.
func (im *Manager) DeleteIfUnused(digests ...string) (err error) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.recount()
	for _, digest := range digests {
		err = errors.Join(err, im.drop(digest))
	}
	return err
}

// drop requires mu.
func (im *Manager) drop(digest string) error {
	needed := slices.ContainsFunc(im.cfg.Records.DiskImages(), func(o types.DiskImage) bool { return o.Digest == digest }) ||
		slices.ContainsFunc(im.cfg.Records.VMs(), func(v types.VM) bool { return slices.Contains(v.Images(), digest) })
	for f := range im.workshopFiles() {
		needed = needed || f.digest == digest
	}
	if needed {
		return nil
	}
	if err := os.Remove(im.path(digest)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("delete image: %w", err)
	}
	return nil
}

// Open opens the file of an image. Errors: ErrNotFound.
func (im *Manager) Open(digest string) (io.ReadCloser, error) {
	if digest == types.BlankImage {
		return io.NopCloser(bytes.NewReader(make([]byte, types.BlankImageBytes))), nil
	}
	f, err := os.Open(im.path(digest))
	if errors.Is(err, os.ErrNotExist) {
		return nil, errdefs.NotFoundf("the file of image %s is missing on the server; upload the image again", digest)
	}
	return f, err
}

// List returns the images in the request's scope, followed by running and failed imports. Each group is sorted by project and name.
func (im *Manager) List(ctx context.Context) []Image {
	out := []Image{}
	if im.cfg.Records == nil {
		return out
	}
	scope := types.ScopeOf(ctx)
	imports := im.imports.list(scope) // first, because an import stores the record before it ends
	for _, i := range im.cfg.Records.DiskImages() {
		if scope.Sees(i.Project) {
			out = append(out, im.withState(i))
			imports = slices.DeleteFunc(imports, func(j Image) bool { return j.Project == i.Project && j.Name == i.Name })
		}
	}
	return append(out, imports...)
}

// newest returns the latest image of a family, or false if the family is empty.
func (im *Manager) newest(p types.Project, family string) (out types.DiskImage, ok bool) {
	if im.cfg.Records == nil || family == "" {
		return out, false
	}
	for _, i := range im.cfg.Records.DiskImages() {
		if i.Project == p && i.Family == family && (!ok || i.CreatedAt.After(out.CreatedAt)) {
			out, ok = i, true
		}
	}
	return out, ok
}

// Find returns the image for a new VM: the project's image with that name, or else the newest image of the family with that name.
// Errors: ErrNotFound, ErrConflict if the image is not ready.
func (im *Manager) Find(ctx context.Context, name string) (types.DiskImage, error) {
	i, err := im.GetReady(ctx, name)
	if errors.Is(err, errdefs.ErrNotFound) {
		if of, ok := im.newest(types.ScopeOf(ctx).Project(), name); ok {
			return of, nil
		}
	}
	return i, err
}

// GetReady returns a ready image of the request's project. Errors: ErrNotFound, ErrConflict if its import is running or has failed.
func (im *Manager) GetReady(ctx context.Context, name string) (types.DiskImage, error) {
	i, err := im.Get(ctx, name)
	switch {
	case err != nil || i.State == Ready || i.State == Missing:
	case i.State == Failed:
		err = errdefs.Conflictf("import of image %s failed: %s", name, i.Reason)
	default:
		err = errdefs.Conflictf("image %s is still being imported; retry when `cloister image ls` shows it as ready", name)
	}
	return i.DiskImage, err
}

// Get returns an image of the request's project in any state. Errors: ErrNotFound.
func (im *Manager) Get(ctx context.Context, name string) (Image, error) {
	if im.cfg.Records != nil {
		p := types.ScopeOf(ctx).Project()
		j, importing := im.imports.get(p.NameKey(name)) // first, as in List
		if i, ok := im.cfg.Records.DiskImageNamed(p, name); ok {
			return im.withState(i), nil
		}
		if importing {
			return j, nil
		}
	}
	return Image{}, errdefs.NotFoundf("image %.140q does not exist; `cloister image ls` lists the images", name)
}

// SoleNames returns the names that would stop resolving if an image were deleted: its own, and its family's if it is the last member.
func (im *Manager) SoleNames(ctx context.Context, name string) []string {
	i, err := im.GetReady(ctx, name)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc([]string{i.Name, i.Family}, func(ref string) bool {
		return ref == "" || slices.ContainsFunc(im.cfg.Records.DiskImages(), func(o types.DiskImage) bool {
			return o.Project == i.Project && o.Name != i.Name && (o.Name == ref || o.Family == ref)
		})
	})
}

// Delete deletes an image or cancels its import. VMs created from it are not affected. Errors: ErrNotFound.
func (im *Manager) Delete(ctx context.Context, name string) error {
	stopped := im.imports.stop(types.ScopeOf(ctx).Project().NameKey(name))
	im.mu.Lock() // the import may be storing the record
	i, err := im.GetReady(ctx, name)
	im.mu.Unlock()
	if err != nil && stopped {
		return nil
	}
	if err != nil {
		return err
	}
	if err := im.cfg.Records.DeleteDiskImage(ctx, i); err != nil {
		return err
	}
	im.emit(ctx, "image_removed", &i, "removed")
	return im.DeleteIfUnused(i.Digest)
}

func (im *Manager) emit(ctx context.Context, kind string, i *types.DiskImage, what string) {
	im.cluster.Emit(ctx, cluster.Event{
		Type: kind, Project: i.Project, Message: fmt.Sprintf("image %s %s", i.Name, what), Fields: map[string]string{"name": i.Name, "digest": i.Digest},
	})
}
