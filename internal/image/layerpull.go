package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/erofs"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/fair"
)

const (
	parallelLayers = 4
	// maxNameBytes limits the memory for the names and link targets of one pull.
	maxNameBytes = 256 << 20
)

// pull fetches the layers of one image concurrently. The limits of an image apply to their sum.
type pull struct {
	*build
	from *container
	// layers has nil for those that are not fetched yet.
	layers                       []*unpackedLayer
	entries, bytes, names, added atomic.Int64

	mu sync.Mutex
	// done and total are compressed bytes.
	done, total int64
}

// unpackCached applies a registry image's layers to the tree, and downloads only those that the cache lacks. The blobs' digests cover the
// data, so the diff IDs are not verified. They only serve to find related images.
func (b *build) unpackCached(ctx context.Context, c *container, total int64) error {
	b.store.pulls.finish(b) // an earlier host may have failed
	b.store.cache.pin(b)
	b.image.SourceLayers = nil
	for _, id := range c.config.RootFS.DiffIDs[:len(b.image.Pulled)] {
		b.image.SourceLayers = append(b.image.SourceLayers, id.String())
	}
	p := &pull{build: b, from: c, layers: make([]*unpackedLayer, len(c.layers)), total: total}
	if ahead := b.store.pulls.add(b, b.openSeeds(ctx)); ahead != nil {
		if err := p.fetch(ctx, ahead.hasLayer); err != nil {
			return err
		}
		ahead.await(ctx)
		b.openSeeds(ctx)
	}
	if err := p.fetch(ctx, func(string) bool { return true }); err != nil {
		return err
	}
	for _, l := range slices.Backward(c.layers) { // the lowest layers are the most useful, and are evicted last
		b.store.touchLayer(p.key(l))
	}
	b.image.Added = p.added.Load()
	for i, l := range p.layers {
		if i < len(b.image.Pulled) {
			b.image.Pulled[i].Bytes = l.Size()
		}
		if err := b.tree.ApplyEntries(l.entries, func(off, size int64) tree.Content { return erofs.Blocks(l.File(), off, size) }); err != nil {
			return fmt.Errorf("layer %d of %d: %w", i+1, len(p.layers), err)
		}
	}
	return nil
}

// fetch opens the selected layers.
func (p *pull) fetch(ctx context.Context, selected func(diffID string) bool) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelLayers)
	for i, l := range p.from.layers {
		if p.layers[i] != nil || !selected(p.from.config.RootFS.DiffIDs[i].String()) {
			continue
		}
		g.Go(func() error {
			name := fmt.Sprintf("layer %d of %d", i+1, len(p.layers))
			u, err := p.layer(ctx, l, fmt.Sprintf("%s (%d KiB)", name, l.size>>10))
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			p.layers[i], p.release, p.sources = u, append(p.release, u.File()), append(p.sources, u.ChunkedFile)
			return nil
		})
	}
	return g.Wait()
}

func (p *pull) advance(n int64, message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += n
	p.report(Progress{Step: "unpack", Fraction: filledShare * min(1, float64(p.done)/float64(p.total)), Message: message})
}

func (p *pull) key(l layer) layerKey {
	return keyOf(p.req.Project, p.from.registry, l.digest)
}

// layer returns a layer from the cache, or downloads it. Anyone can put a digest into a manifest, so a hit needs the same project, the same
// registry, and that registry's confirmation that the caller can read the blob.
//
// Concurrent pulls download a layer once. They do not share a failure, because each has its own credentials and context.
func (p *pull) layer(ctx context.Context, l layer, name string) (*unpackedLayer, error) {
	key := p.key(l)
	for tries := 0; ctx.Err() == nil; tries++ { // after damage, another pull may have replaced the layer
		unlock, err := p.store.cache.downloading.Acquire(ctx, key)
		if err != nil {
			return nil, err
		}
		if tries == 2 || !p.store.touchLayer(key) {
			p.advance(0, name)
			u, err := p.download(ctx, l)
			unlock()
			return u, err
		}
		unlock()
		if readable, err := l.exists(); err != nil || !readable {
			continue
		}
		if u := p.store.openCached(ctx, key); u != nil {
			p.advance(l.size, "CACHED "+name)
			return u, p.chargeAll(u)
		}
	}
	return nil, context.Cause(ctx)
}

// chargeAll closes the layer if it exceeds the limits.
func (p *pull) chargeAll(u *unpackedLayer) error {
	for i := range u.entries {
		if err := p.charge(&u.entries[i]); err != nil {
			return errors.Join(err, u.File().Close())
		}
	}
	return nil
}

func (p *pull) charge(e *tree.Entry) error {
	text := len(e.Name) + len(e.Link)
	for name, value := range e.Attrs {
		text += len(name) + len(value)
	}
	switch limits := p.store.cfg.Limits; {
	case p.entries.Add(1) > int64(limits.Entries):
		return errdefs.Invalidf("the image has more than %d entries", limits.Entries)
	case e.Size > limits.Bytes || p.bytes.Add(e.Size) > limits.Bytes:
		return errdefs.Invalidf("the image's files have more than %s in total", types.FormatBytes(limits.Bytes))
	case p.names.Add(int64(text)) > maxNameBytes:
		return errdefs.Invalidf("the image's names and attributes have more than %s in total", types.FormatBytes(maxNameBytes))
	}
	return nil
}

// download adds a layer to the cache.
func (p *pull) download(ctx context.Context, l layer) (*unpackedLayer, error) {
	release, err := p.store.downloads.Acquire(ctx, fair.Request[types.Project]{Key: p.req.Project})
	if err != nil {
		return nil, err
	}
	defer release()
	work, err := os.MkdirTemp(p.work, "layer-")
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(work, dataFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o400) //nolint:gosec // a file of the store's own
	if err != nil {
		return nil, err
	}
	out := p.store.NewChunkWriter(ctx, f, p.seeds)
	entries, err := p.receive(ctx, l, out)
	if err == nil {
		err = out.Finish(ctx)
	}
	u := &unpackedLayer{out.File(), entries}
	if err == nil {
		err = p.store.putCached(p.key(l), u, work)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if p.store.HasReflinks() {
		p.added.Add(out.Added())
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // a reflink cannot use these pages
	}
	return u, nil
}

// receive downloads, decompresses and stores a layer in three goroutines.
func (p *pull) receive(ctx context.Context, l layer, out *store.ChunkWriter) (entries []tree.Entry, err error) {
	body, err := l.open()
	if err != nil {
		return nil, err
	}
	defer func() { _ = body.Close() }() // read-only
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reported := int64(0)
	packed := readAhead(&countReader{ctx: ctx, r: body, report: func(n int64) {
		p.advance(n-reported, "")
		reported = n
	}})
	defer packed.stop()
	unpacked, closeUnpacked, err := decompress(packed)
	if err != nil {
		return nil, err
	}
	defer closeUnpacked()
	plain := readAhead(&capReader{r: unpacked, left: 2 * p.store.cfg.Limits.Bytes})
	defer plain.stop()
	defer cancel() // before stop, which waits for the reads
	err = tree.ReadLayer(ctx, plain, func(e tree.Entry, contents io.Reader) (err error) {
		if err = p.charge(&e); err == nil {
			e.Name, e.Link = strings.Clone(e.Name), strings.Clone(e.Link) // they can be parts of a large PAX header
			e.Off, err = out.AddFile(contents, e.Size)
			entries = append(entries, e)
		}
		return err
	})
	if err == nil { // the registry client verifies the blob's digest only at its end
		_, err = io.Copy(io.Discard, io.MultiReader(plain, packed))
	}
	return entries, err
}
