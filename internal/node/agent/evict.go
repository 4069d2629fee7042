package agent

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// The server proposes evictions, but the last copy does not depend on its view. A node first marks the image, and then has peers confirm
// their copies. A node does not confirm an image that it has marked. Of the nodes that delete an image, the last to mark it was therefore
// confirmed by nodes that retain it.
const (
	// lowDiskShare is the used fraction of the disk from which a node evicts images.
	lowDiskShare = 0.85
	// minUnused is how long an image is spared after its last use, unless the node rejects sandboxes for lack of space.
	minUnused = 10 * time.Minute
	// confirmTimeout limits the confirmations of one image.
	confirmTimeout = 5 * time.Second
)

func isLowDisk(used float64, pressure string) bool { return used >= lowDiskShare || pressure != "" }

// evictUpTo returns the latest last use of an image that may be evicted. low is false if the node has enough space.
func (a *Agent) evictUpTo() (latest time.Time, low bool) {
	pressure := a.cfg.DiskPressure()
	if latest = now(); pressure == "" {
		latest = latest.Add(-minUnused)
	}
	return latest, isLowDisk(a.cfg.usedDisk(), pressure)
}

// ListUnusedImages returns the images that the node would evict, least recently used first. A full node first frees its build cache.
func (a *Agent) ListUnusedImages(ctx context.Context, _ *agentv1.ListUnusedImagesRequest) (*agentv1.ListUnusedImagesResponse, error) {
	if a.cfg.DiskPressure() != "" {
		a.PruneLayers(ctx)
	}
	latest, low := a.evictUpTo()
	if !low {
		return &agentv1.ListUnusedImagesResponse{}, nil
	}
	known, err := a.journal.Images(ctx)
	if err != nil {
		return nil, wire.ToConnectError(fmt.Errorf("list unused images: %w", err))
	}
	used := map[string]bool{}
	for digest := range a.artifacts.usedImages {
		used[digest] = true
	}
	lastUse := map[string]time.Time{}
	for _, im := range known {
		if used[im.Digest] || a.artifacts.held.Held(im.Digest) {
			a.images.MarkUsed(im.Digest)
		} else if at, ok := a.images.LastUse(im.Digest); ok && !im.Removed && !at.After(latest) {
			lastUse[im.Digest] = at
		}
	}
	digests := slices.SortedFunc(maps.Keys(lastUse), func(x, y string) int { return lastUse[x].Compare(lastUse[y]) })
	return &agentv1.ListUnusedImagesResponse{ImageDigests: digests}, nil
}

// EvictImage deletes an unused image if the node is low on disk space and enough peers, or the bucket, have it.
func (a *Agent) EvictImage(ctx context.Context, req *agentv1.EvictImageRequest) (*agentv1.EvictImageResponse, error) {
	digest := req.GetImageDigest()
	if stored, _ := wire.ParseImageCopy(req.GetBucketCopy()); !image.IsDigest(digest) || req.GetCopies() < 1 && stored != digest {
		return nil, wire.ToConnectError(errdefs.Invalidf("evict image %.80q with %d copies: expected a digest, and at least 1 or its copy in the bucket", digest, req.GetCopies()))
	}
	im, err := a.images.Get(ctx, digest)
	evicted := isNotFound(err)
	latest, low := a.evictUpTo()
	if at, _ := a.images.LastUse(digest); err == nil && low && !at.After(latest) {
		evicted, err = a.artifacts.evict(ctx, req)
	}
	if err != nil && !isNotFound(err) {
		return nil, wire.ToConnectError(fmt.Errorf("evict image %s: %w", digest, err))
	}
	if evicted && err == nil {
		a.log.InfoContext(ctx, "image evicted", slog.String("op", "evict"), slog.String("image", digest))
		a.pools.markStale(func(k poolKey, _ types.TemplateID) bool { return k.Digest == digest })
		if len(im.Layers) > 0 && !im.Fetched {
			a.PruneLayers(ctx)
		}
	}
	_, low = a.evictUpTo()
	return &agentv1.EvictImageResponse{Evicted: evicted, LowDisk: low}, nil
}

// evict marks an image, has its copies confirmed, and deletes it unless it is in use.
func (ar *artifacts) evict(ctx context.Context, req *agentv1.EvictImageRequest) (evicted bool, err error) {
	digest := req.GetImageDigest()
	ar.mu.Lock()
	taken := ar.evicting[digest]
	ar.evicting[digest] = true
	ar.mu.Unlock()
	if taken {
		return false, errdefs.Conflictf("its eviction is already in progress")
	}
	defer func() {
		ar.mu.Lock()
		defer ar.mu.Unlock()
		delete(ar.evicting, digest)
	}()
	confirm, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if !ar.transfers.Retained(confirm, digest, peersOf(req.GetPeers()), int(req.GetCopies())) {
		return false, nil
	}
	if name := req.GetBucketCopy(); name != "" {
		if complete, _ := ar.transfers.HasCopy(confirm, name); !complete { // the next StoreImageCopy reports an error
			return false, nil
		}
	}
	done, ok := ar.held.Exclude(digest)
	if !ok {
		return false, nil
	}
	defer done()
	ar.mu.RLock()
	current := ar.epoch != 0 && ar.epoch == req.GetEpoch()
	ar.mu.RUnlock()
	if !current || ar.imageUsed(digest) {
		return false, nil
	}
	ctx = context.WithoutCancel(ctx)
	if err := ar.images.Remove(ctx, digest); err != nil {
		return isNotFound(err), err
	}
	return true, ar.journal.RemoveImage(ctx, digest) // after a crash, recoverImages removes the record
}

// setEpoch sets the registration under which the node evicts, and waits for the deletions in progress. A registration calls it with 0
// before it lists the images, so that a new server never learns of an image that an earlier one evicts.
func (ar *artifacts) setEpoch(epoch int64) {
	ar.mu.Lock()
	ar.epoch = epoch
	marked := slices.Collect(maps.Keys(ar.evicting))
	ar.mu.Unlock()
	for _, digest := range marked {
		ar.held.Hold(digest)
		ar.held.Release(digest)
	}
}

// retainsImage returns nil if another node may evict its copy of an image because of this one.
func (a *Agent) retainsImage(ctx context.Context, digest string) error {
	a.artifacts.mu.RLock()
	marked := a.artifacts.evicting[digest] // before the file is checked, because an eviction clears the mark last
	a.artifacts.mu.RUnlock()
	if marked || a.cordoned.Load() {
		return errdefs.Conflictf("node %s is cordoned or is evicting image %.80q", a.node, digest)
	}
	known, err := a.journal.Images(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(known, func(k journal.Image) bool { return k.Digest == digest && len(k.Templates) > 0 }) {
		return errdefs.NotFoundf("node %s stores image %.80q for no template", a.node, digest)
	}
	_, err = a.images.Get(ctx, digest)
	return err
}
