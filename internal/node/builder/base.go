package builder

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/store"
)

const (
	// baseTTL is how long a pulled base image is reused for builds with the same source.
	baseTTL  = 24 * time.Hour
	maxBases = 16
	// minBaseAge gives the build that has pulled an image the time to pin it.
	minBaseAge = time.Minute
)

// cachedBase is the base image of an earlier build. It is pinned so that it is not deleted.
type cachedBase struct {
	image.Built
	at time.Time
}

// base returns the cached base image for a key, if it is fresh.
func (b *Builder) base(key string) (cachedBase, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f, ok := b.bases[key]
	return f, ok && time.Since(f.at) < baseTTL
}

// setBase caches a base image and evicts the oldest entries.
func (b *Builder) setBase(key string, f cachedBase) {
	b.mu.Lock()
	defer b.mu.Unlock()
	drop := func(key string) {
		if old, ok := b.bases[key]; ok {
			delete(b.bases, key)
			b.holds.Release(old.Digest)
		}
	}
	b.holds.Hold(f.Digest)
	drop(key)
	for len(b.bases) >= maxBases {
		oldest := ""
		for k, o := range b.bases {
			if oldest == "" || o.at.Before(b.bases[oldest].at) {
				oldest = k
			}
		}
		drop(oldest)
	}
	b.bases[key] = f
}

// ReleaseBases unpins the base images that have expired, or all of them if full returns true. Running builds have their own pins.
func (b *Builder) ReleaseBases(full func() bool) {
	b.mu.Lock()
	cached := len(b.bases) > 0
	b.mu.Unlock()
	all := cached && full()
	b.mu.Lock()
	defer b.mu.Unlock()
	for key, f := range b.bases {
		if age := time.Since(f.at); age >= baseTTL || all && age >= minBaseAge {
			delete(b.bases, key)
			b.holds.Release(f.Digest)
		}
	}
}

// baseKey returns the cache key of a request's image, or "" if the source is a file, which can change at any time. The key includes
// everything that decides whether the caller may pull the image.
func baseKey(o *buildSpec) string {
	r := &o.image
	for _, text := range r.Sources {
		s, err := image.ParseSource(text)
		if err != nil || s.Kind != image.KindRegistry && s.Kind != image.KindDebian {
			return ""
		}
	}
	sum := sha256.Sum256([]byte(strings.Join(append(slices.Clone(r.Sources), r.Username, r.Password, o.cache, fmt.Sprint(r.Restrictions, r.Unmodified, r.Mode, r.Account)), "\x00")))
	return hex.EncodeToString(sum[:])
}

// fetchBase returns the base image of a build with steps. It reuses a recent pull.
func (b *Builder) fetchBase(ctx context.Context, bd *build, o *buildSpec) (image.Built, error) {
	key := baseKey(o)
	f, cached := b.base(key)
	if cached = cached && key != "" && !o.force; cached {
		im, err := b.images.Get(ctx, f.Digest)
		cached = err == nil && !im.Damaged
	}
	req := o.image
	if cached {
		req.Sources = preferredTo(f.Source, req.Sources)
	}
	if !cached || len(req.Sources) > 0 {
		im, err := b.images.Build(ctx, req, bd.report)
		if err == nil && key != "" {
			b.setBase(key, cachedBase{Built: im, at: time.Now()})
		}
		if err == nil || !cached || ctx.Err() != nil {
			return im, err
		}
		bd.output("warn", stepBase, bd.masked(err))
	}
	bd.info(stepBase, fmt.Sprintf("CACHED base image %s, fetched at %s", f.Source, f.at.UTC().Format(time.RFC3339)))
	return f.Built, nil
}

// preferredTo returns the sources that a bootstrap has stood in for. Each build tries them again, because their images differ from it.
func preferredTo(used string, sources []string) []string {
	if s, err := image.ParseSource(used); err != nil || s.Kind != image.KindDebian {
		return nil
	}
	return sources[:max(0, slices.Index(sources, used))]
}

// pin pins an image until the build finishes. The image is then deleted unless a template uses it.
func (b *Builder) pin(ctx context.Context, o *buildSpec, im *store.Image) error {
	b.holds.Hold(im.Digest)
	o.held = append(o.held, im.Digest)
	if im.Digest == o.base {
		return nil // it belongs to a template
	}
	return b.host.Spare(ctx, *im)
}

// unpinAll unpins everything that a build has pinned, and prunes unused layers.
func (b *Builder) unpinAll(ctx context.Context, o *buildSpec) {
	for _, digest := range o.held {
		b.holds.Release(digest)
	}
	o.held = nil
	b.PruneLayers(ctx)
}

// PruneLayers deletes the layers that no cached step or running build needs.
func (b *Builder) PruneLayers(ctx context.Context) {
	if err := b.images.Prune(ctx, b.holds.all()); err != nil && ctx.Err() == nil {
		b.log.WarnContext(ctx, "build layers not pruned", slog.Any("err", err))
	}
}
