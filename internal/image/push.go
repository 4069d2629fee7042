package image

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	ocitypes "github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/registry"
	"github.com/cloister-dev/cloister/internal/image/store"
)

// The labels that Push writes. A Build of the pushed image returns them in Built.Config.Labels. Numbers are decimal.
const (
	LabelStart  = "dev.cloister.start-command"
	LabelReady  = "dev.cloister.ready-command"
	LabelCPU    = "dev.cloister.milli-cpu"
	LabelMemory = "dev.cloister.memory-bytes"
	LabelDisk   = "dev.cloister.disk-bytes"
	// LabelRootFS is the version of the rules by which the root file system was finalized. Such an image is not finalized again, so it is
	// the same in every cluster. Only the guest agent and the network files are replaced with the node's.
	LabelRootFS = "dev.cloister.rootfs"
)

// rootFSRules is the value of LabelRootFS.
const rootFSRules = "2"

// PushRequest describes the image to push, its destination and its runtime configuration.
type PushRequest struct {
	// Digest of an image in the store.
	Digest string
	// Project is the name of the project that pushes it.
	Project string
	// Destination is a registry reference (optionally prefixed with "docker://"), "oci:PATH" (a layout directory, or a tar of one if PATH
	// has the suffix ".tar") or "docker-archive:PATH". Paths must be absolute, and their parent must exist. An existing archive is
	// replaced. In an existing layout, the index is replaced and existing blobs are reused.
	Destination string
	// Username and Password are registry credentials. If both are empty, the host's Docker credentials are used.
	Username, Password string
	registry.Restrictions
	// The remaining fields go into the image's configuration and labels. Zero values are omitted.
	Env          map[string]string
	User         string
	WorkDir      string
	Entrypoint   []string
	Cmd          []string
	Labels       map[string]string
	StartCommand string
	ReadyCommand string
	Resources    types.Resources
}

// pushing is the state of one push.
type pushing struct {
	build
	request PushRequest
	to      Source
	image   store.Image
	// layers are lowest first.
	layers []*pushLayer

	mu sync.Mutex
	// done and total are layer bytes. mu guards them and is held while progress is called.
	done, total int64
	progress    func(Progress)
}

// Push writes an image and its runtime configuration to a registry or a file. A composed image is pushed as one base layer plus its own
// layers, or as a single layer if parts rules those out. The same image and request give the same manifest. Blobs that the
// destination already has are skipped. report may be nil and is called from one goroutine at a time. Requests get three attempts after
// temporary failures. Errors: ErrNotFound for the image, ErrInvalid for the request, ErrDenied, ErrUnavailable, ErrExhausted for a full
// disk.
func (s *Store) Push(ctx context.Context, r PushRequest, report func(Progress)) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("push image to %.256q: %w", r.Destination, exhaustedIfFull(err))
		}
	}()
	p := &pushing{request: r, progress: report}
	if p.progress == nil {
		p.progress = func(Progress) {}
	}
	if p.to, err = parseDestination(r); err != nil {
		return err
	}
	if p.image, err = s.Get(ctx, r.Digest); err != nil {
		return err
	}
	p.store = s
	if p.work, err = os.MkdirTemp(s.TempDir(), "push-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.close()) }()
	p.reportMessage("reading the image")
	if err := p.open(ctx); err != nil {
		return err
	}
	if err := p.send(ctx); err != nil {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return err
	}
	s.log.InfoContext(ctx, "image pushed", slog.String("digest", r.Digest), slog.String("destination", p.to.String()),
		slog.Int("layers", len(p.layers)))
	p.finish()
	return nil
}

func parseDestination(r PushRequest) (Source, error) {
	to, err := ParseSource(r.Destination)
	if err != nil {
		return Source{}, err
	}
	if to.Kind == KindDir || to.Kind == KindDebian {
		return Source{}, errdefs.Invalidf("images cannot be written to %q; use a registry reference, oci:PATH or docker-archive:PATH",
			r.Destination)
	}
	for key, value := range r.Env {
		if key == "" || strings.ContainsAny(key, "=\x00") || strings.ContainsRune(value, 0) {
			return Source{}, errdefs.Invalidf("environment variable %.128q has no name, or a name with \"=\" or zero bytes", key)
		}
	}
	return to, nil
}

// open opens the layers of the image.
func (p *pushing) open(ctx context.Context) error {
	root, layers := p.store.parts(ctx, p.image, p.request.Project)
	path, err := p.store.Path(root)
	if err != nil {
		return err
	}
	f, err := os.Open(path) //nolint:gosec // a file of the store's own
	if err != nil {
		return err
	}
	p.release = append(p.release, f)
	p.layers = append(p.layers, &pushLayer{push: p, ctx: ctx, from: root, file: f, image: true})
	for _, digest := range layers {
		f, err := p.store.openLayer(digest)
		if err != nil {
			return err
		}
		p.release = append(p.release, f)
		p.layers = append(p.layers, &pushLayer{push: p, ctx: ctx, from: digest, file: f})
	}
	return nil
}

func (p *pushing) send(ctx context.Context) error {
	if p.to.Kind == KindDockerArchive {
		return p.dockerArchive()
	}
	for _, l := range p.layers {
		if err := l.pack(); err != nil {
			return err
		}
		p.total += l.packed.Size
	}
	img, err := p.manifest()
	if err != nil {
		return err
	}
	switch {
	case p.to.Kind == KindRegistry:
		return p.registry(ctx, img)
	case filepath.Ext(p.to.Ref) == ".tar":
		return p.layoutTar(img)
	default:
		return p.layout(img)
	}
}

// manifest builds the image's manifest and configuration.
func (p *pushing) manifest() (v1.Image, error) {
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, ocitypes.OCIManifestSchema1), ocitypes.OCIConfigJSON)
	adds := make([]mutate.Addendum, 0, len(p.layers))
	for _, l := range p.layers {
		adds = append(adds, mutate.Addendum{Layer: l, MediaType: ocitypes.OCILayer})
	}
	img, err := mutate.Append(img, adds...)
	if err != nil {
		return nil, err
	}
	config, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	config = config.DeepCopy()
	config.History = nil
	p.describe(config)
	return mutate.ConfigFile(img, config)
}

// describe fills in the platform and the runtime configuration.
func (p *pushing) describe(config *v1.ConfigFile) {
	config.OS, config.Architecture = "linux", runtime.GOARCH
	config.Created = v1.Time{Time: p.image.CreatedAt}
	env := make([]string, 0, len(p.request.Env))
	for _, key := range slices.Sorted(maps.Keys(p.request.Env)) {
		env = append(env, key+"="+p.request.Env[key])
	}
	labels := maps.Clone(p.request.Labels)
	if labels == nil {
		labels = map[string]string{}
	}
	maps.DeleteFunc(labels, func(key, _ string) bool { return strings.HasPrefix(key, "dev.cloister.") })
	labels[LabelRootFS] = rootFSRules
	for key, value := range map[string]string{LabelStart: p.request.StartCommand, LabelReady: p.request.ReadyCommand} {
		if value != "" {
			labels[key] = value
		}
	}
	for key, value := range map[string]int64{
		LabelCPU: p.request.Resources.MilliCPU, LabelMemory: p.request.Resources.MemoryBytes, LabelDisk: p.request.Resources.DiskBytes,
	} {
		if value != 0 {
			labels[key] = strconv.FormatInt(value, 10)
		}
	}
	config.Config = v1.Config{
		Env: env, User: p.request.User, WorkingDir: p.request.WorkDir, Labels: labels,
		Entrypoint: p.request.Entrypoint, Cmd: p.request.Cmd,
	}
}

func (p *pushing) registry(ctx context.Context, img v1.Image) error {
	ref, err := name.ParseReference(p.to.Ref)
	if err != nil {
		return errdefs.Invalidf("image reference %q: %v", p.to.Ref, err)
	}
	p.reportMessage("contacting " + ref.Context().RegistryStr())
	r := p.request
	return p.store.registries.Push(ctx, ref, registry.Request{Username: r.Username, Password: r.Password, Restrictions: r.Restrictions}, img)
}

func (p *pushing) reportMessage(message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.progress(Progress{Step: "push", Fraction: p.fraction(), Message: message})
}

// sent counts uploaded layer bytes. A retried layer is counted again.
func (p *pushing) sent(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.fraction()
	p.done += n
	const visible = 0.002
	if now := p.fraction(); now-before >= visible || int(now*100) != int(before*100) {
		p.progress(Progress{Step: "push", Fraction: now})
	}
}

// fraction returns the progress, capped at 0.99 until the push is complete.
func (p *pushing) fraction() float64 {
	const last = 0.99
	return last * float64(min(p.done, p.total)) / float64(max(p.total, 1))
}

func (p *pushing) finish() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.progress(Progress{Step: "push", Fraction: 1})
}
