package image

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/image/store"
)

const (
	// maxDownloads limits a node's concurrent layer downloads. One project gets half, so that its slow registry cannot block the others.
	maxDownloads = 16
	// siblingWait is how long a pull waits for a sibling, once it has their common layers.
	siblingWait = 20 * time.Second
)

// pulls coordinates the pulls in flight. The zero value is ready for use.
type pulls struct {
	mu sync.Mutex
	// pending is in the order of arrival.
	pending []*pendingPull
}

type pendingPull struct {
	by    *build
	image store.Image
	done  chan struct{}
}

// add lists a pull. It returns an earlier one that is more closely related than the best seed, or nil. Siblings that are unpacked at the
// same time could not share their files.
func (ps *pulls) add(b *build, best int) (ahead *pendingPull) {
	if b.seeds == nil {
		return nil
	}
	own := &pendingPull{b, store.Image{Owners: b.image.Owners, SourceLayers: b.image.SourceLayers}, make(chan struct{})}
	kinship := own.image.Kinship()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.pending {
		if common := kinship(&p.image); common > best && own.image.MayShare(&p.image) {
			ahead, best = p, common
		}
	}
	ps.pending = append(ps.pending, own)
	return ahead
}

// finish removes a build, if it is listed.
func (ps *pulls) finish(b *build) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if i := slices.IndexFunc(ps.pending, func(p *pendingPull) bool { return p.by == b }); i >= 0 {
		close(ps.pending[i].done)
		ps.pending = slices.Delete(ps.pending, i, i+1)
	}
}

func (p *pendingPull) hasLayer(diffID string) bool {
	return slices.Contains(p.image.SourceLayers, diffID)
}

func (p *pendingPull) await(ctx context.Context) {
	select {
	case <-p.done:
	case <-ctx.Done():
	case <-time.After(siblingWait):
	}
}
