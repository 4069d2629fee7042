package image

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/erofs"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

// composeRules is part of the cache key of composed images. Change it whenever the same inputs would produce a different image.
const composeRules = "2"

// composeRecord is a cache entry that maps a base and its layers to the composed image.
type composeRecord struct {
	Image string `json:"image"`
}

func (s *Store) composedDir() string { return filepath.Join(s.cfg.Dir, "composed") }

// Compose returns the image that results from applying layers to base, lowest first. Results are cached. Without layers it returns base. It
// restores base's guest agent, hostname, hosts and resolv.conf files and the directories that a sandbox needs, and adds nothing else.
// report may be nil, and cancellation works as in Build. Errors: ErrNotFound if the base or a layer is not in the store, ErrInvalid for
// layers that do not apply or exceed the limits, ErrExhausted for a full disk.
func (s *Store) Compose(ctx context.Context, base string, layers []string, report func(Progress)) (store.Image, error) {
	return s.composeCached(ctx, base, layers, Result{}, report)
}

// Result describes the build whose final image is composed.
type Result struct {
	Project string
	Mode    types.ImageMode
}

// ComposeFinal is Compose for the result of a project's build. In E2B's mode, it also extends the permissions of a template to the files of
// the layers. It replaces the guest agent of another release with this node's, even without layers.
func (s *Store) ComposeFinal(ctx context.Context, base string, layers []string, of Result, report func(Progress)) (store.Image, error) {
	return s.composeCached(ctx, base, layers, of, report)
}

func (s *Store) composeCached(ctx context.Context, base string, layers []string, of Result, report func(Progress)) (store.Image, error) {
	project := of.Project
	under, err := s.Get(ctx, base)
	if err != nil {
		return under, err
	}
	agent, err := s.replacementAgent(&under, project)
	if err != nil || len(layers) == 0 && agent == nil {
		return under, err
	}
	key := hashText(append([]string{"compose", composeRules, base}, layers...)...)
	if project != "" {
		key = hashText("final", string(of.Mode), key)
	}
	if agent != nil {
		key = hashText(s.agentDigest(agent), key)
	}
	if img, ok := s.composed(ctx, key); ok && (project == "" || img.BelongsTo(project)) {
		s.claim(layers...)
		return img, nil
	}
	built, err := s.builds.once(ctx, "compose "+project+key, report, func(ctx context.Context, report func(Progress)) (Built, error) {
		img, err := s.compose(ctx, under, layers, of, report)
		if err == nil {
			err = s.writeComposeRecord(filepath.Join(s.composedDir(), key), img.Digest)
		}
		if err == nil {
			s.claim(layers...)
		}
		return Built{Image: img}, err
	})
	if err != nil {
		return store.Image{}, fmt.Errorf("compose image on %s: %w", base, err)
	}
	return built.Image, nil
}

// replacementAgent returns the guest agent for the result of a project's build, or nil if the base's agent stays.
func (s *Store) replacementAgent(base *store.Image, project string) ([]byte, error) {
	if project == "" || s.cfg.Guest == nil || base.GuestDigest == "" {
		return nil, nil
	}
	agent, err := s.cfg.Guest()
	if err != nil || s.agentDigest(agent) == base.GuestDigest {
		return nil, err
	}
	return agent, nil
}

func (b *build) updateAgent() error {
	agent, err := b.store.replacementAgent(&b.image.Image, b.image.Project)
	if len(agent) == 0 {
		return err
	}
	b.image.GuestDigest = b.store.agentDigest(agent)
	return finalizer{Tree: b.tree, now: b.tree.Newest()}.guest(agent)
}

// composed returns the cached result of an earlier Compose.
func (s *Store) composed(ctx context.Context, key string) (store.Image, bool) {
	digest, err := readComposeRecord(filepath.Join(s.composedDir(), key))
	if err != nil {
		return store.Image{}, false
	}
	img, err := s.Get(ctx, digest)
	return img, err == nil && !img.Damaged
}

func readComposeRecord(path string) (string, error) {
	data, err := os.ReadFile(path) //nolint:gosec // a file of the store's own
	if err != nil {
		return "", err
	}
	var n composeRecord
	return n.Image, json.Unmarshal(data, &n)
}

func (s *Store) writeComposeRecord(path, digest string) error {
	data, err := json.Marshal(composeRecord{Image: digest})
	if err != nil {
		return err
	}
	return s.replace(path, data)
}

func (s *Store) compose(ctx context.Context, base store.Image, layers []string, of Result, report func(Progress)) (img store.Image, err error) {
	if len(layers) > maxLayers {
		return store.Image{}, errdefs.Invalidf("%d layers; at most %d are allowed", len(layers), maxLayers)
	}
	work, err := os.MkdirTemp(s.TempDir(), "compose-")
	if err != nil {
		return store.Image{}, exhaustedIfFull(err)
	}
	b := &build{store: s, report: report, work: work, image: Built{Image: store.Image{
		GuestDigest: base.GuestDigest, CreatedAt: time.Now().UTC(), Base: base.Digest, Layers: slices.Clone(layers),
		Root: cmp.Or(base.Root, base.Base), SourceLayers: base.SourceLayers, Pulled: base.Pulled, Stacked: slices.Clone(base.Stacked), Project: of.Project,
	}}}
	defer func() { err = errors.Join(err, b.close()) }()
	report(Progress{Step: "unpack", Message: fmt.Sprintf("%d layers on top of %s", len(layers), base.Digest)})
	if b.tree, err = b.openBase(ctx, base.Digest); err != nil {
		return store.Image{}, err
	}
	given := nodeFilesOf(b.tree)
	for i, layer := range layers {
		if err := b.stack(ctx, layer); err != nil {
			return store.Image{}, fmt.Errorf("layer %s: %w", layer, err)
		}
		if len(b.image.Stacked) < maxLayers {
			b.image.Stacked = append(b.image.Stacked, store.LayerInfo{Digest: layer, Bytes: s.layerBytes(layer)})
		}
		report(Progress{Step: "unpack", Fraction: filledShare * float64(i+1) / float64(len(layers))})
	}
	b.reportXattrs()
	if err := errors.Join(given.restore(b.tree, of), b.updateAgent()); err != nil {
		return store.Image{}, fmt.Errorf("finalize the image: %w", err)
	}
	if of.Project != "" {
		b.image.Owners = []string{of.Project}
		if of.Mode != types.ImageModeDocker {
			grantAccess(b.tree)
		}
	}
	if err := b.pack(ctx); err != nil {
		return store.Image{}, err
	}
	if img, err = b.publish(ctx); err == nil {
		s.log.InfoContext(ctx, "image composed", slog.String("digest", img.Digest), slog.String("base", base.Digest),
			slog.Int("layers", len(layers)), slog.Int64("bytes", img.Bytes))
	}
	return img, err
}

// openImage reads a stored image as a tree. File contents are read from the image file until the build is closed.
func (b *build) openImage(ctx context.Context, digest string) (*tree.Tree, error) {
	path, err := b.store.Path(digest)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(path) //nolint:gosec // a file of the store's own
	if err != nil {
		return nil, fmt.Errorf("open image %s: %w", digest, err)
	}
	b.release = append(b.release, f)
	t, err := erofs.Read(ctx, f, b.store.cfg.Limits)
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", digest, err)
	}
	return t, nil
}

// openBase is openImage for an image whose files the build will clone. It verifies the image.
func (b *build) openBase(ctx context.Context, digest string) (*tree.Tree, error) {
	c, err := b.store.OpenChunked(ctx, digest)
	if err != nil {
		return nil, err
	}
	b.release = append(b.release, c.File())
	if err := b.store.CheckFile(ctx, c); err != nil {
		return nil, err
	}
	b.sources = append(b.sources, c)
	return erofs.Read(ctx, c.File(), b.store.cfg.Limits)
}

// stack applies a stored layer to the tree.
func (b *build) stack(ctx context.Context, layer string) error {
	f, err := b.store.openLayer(layer)
	if err != nil {
		return err
	}
	b.release = append(b.release, f)
	return b.tree.ApplyFile(ctx, f)
}

// nodeFiles are the files that the node puts into every image and that layers cannot change.
type nodeFiles map[string]*tree.Node

func nodeFilesOf(t *tree.Tree) nodeFiles {
	g := nodeFiles{}
	for _, name := range []string{GuestPath, "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"} {
		if n := t.LookupLink(name); n != nil && n.Type() == unix.S_IFREG {
			g[name] = n
		}
	}
	return g
}

// restore restores the files and directories that layers removed or replaced.
func (g nodeFiles) restore(t *tree.Tree, of Result) error {
	if of.Project == "" { // an intermediate image gets only what a sandbox needs
		of.Mode = types.ImageModeDocker
	}
	f := finalizer{Tree: t, now: t.Newest()}
	if err := errors.Join(f.directories(of.Mode), f.updateDocker()); err != nil {
		return err
	}
	for name, n := range g {
		if t.LookupLink(name) == n {
			continue
		}
		if err := t.Place(name, n); err != nil {
			return err
		}
	}
	return nil
}

// pruneRecords deletes the cache entries of images and layers that no longer exist.
func (s *Store) pruneRecords(ctx context.Context) error {
	blobs, err := os.ReadDir(s.blobDir())
	if err != nil {
		return err
	}
	for _, e := range blobs {
		if _, err := s.Get(ctx, "sha256:"+e.Name()); err == nil || s.hasLayer("sha256:"+e.Name()) {
			continue
		}
		if err := s.removeFile(filepath.Join(s.blobDir(), e.Name())); err != nil {
			return err
		}
	}
	entries, err := os.ReadDir(s.composedDir())
	if err != nil {
		return err
	}
	stored := map[string]bool{}
	for _, img := range s.Records(ctx) {
		stored[img.Digest] = true
	}
	for _, e := range entries {
		path := filepath.Join(s.composedDir(), e.Name())
		if digest, err := readComposeRecord(path); err == nil && stored[digest] {
			continue
		}
		if _, ok := s.composed(ctx, e.Name()); ok {
			continue
		}
		if err := s.removeFile(path); err != nil {
			return err
		}
	}
	return nil
}
