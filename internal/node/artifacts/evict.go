package artifacts

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// The server proposes evictions, but the last copy does not depend on its view. A node first marks the image, and then has peers confirm
// their copies. A node does not confirm an image that it has marked. Of the nodes that delete an image, the last to mark it was therefore
// confirmed by nodes that retain it.

// confirmTimeout limits the confirmations of one image.
const confirmTimeout = 5 * time.Second

// Unused returns the images of templates whose last use was at latest or before, least recently used first. It omits those of sandboxes.
func (t *Tracker) Unused(ctx context.Context, latest time.Time, ofSandboxes []string) ([]string, error) {
	known, err := t.cfg.Journal.Images(ctx)
	if err != nil {
		return nil, err
	}
	used := map[string]bool{}
	for _, m := range t.cfg.Checkpoints.List() {
		used[m.ImageDigest] = true
	}
	for _, digest := range ofSandboxes {
		used[digest] = true
	}
	lastUse := map[string]time.Time{}
	for _, im := range known {
		if used[im.Digest] || t.Holds.Held(im.Digest) {
			t.cfg.Images.MarkUsed(im.Digest)
		} else if at, ok := t.cfg.Images.LastUse(im.Digest); ok && !im.Removed && !at.After(latest) {
			lastUse[im.Digest] = at
		}
	}
	return slices.SortedFunc(maps.Keys(lastUse), func(x, y string) int { return lastUse[x].Compare(lastUse[y]) }), nil
}

// Evict marks an image, has its copies confirmed, and deletes it unless it is in use.
func (t *Tracker) Evict(ctx context.Context, req *agentv1.EvictImageRequest, peers []transfer.Peer) (evicted bool, err error) {
	digest := req.GetImageDigest()
	t.mu.Lock()
	taken := t.evicting[digest]
	t.evicting[digest] = true
	t.mu.Unlock()
	if taken {
		return false, errdefs.Conflictf("its eviction is already in progress")
	}
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.evicting, digest)
	}()
	confirm, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if !t.Transfers.Retained(confirm, digest, peers, int(req.GetCopies())) {
		return false, nil
	}
	if name := req.GetBucketCopy(); name != "" {
		if complete, _ := t.Transfers.HasCopy(confirm, name); !complete { // the next StoreImageCopy reports an error
			return false, nil
		}
	}
	done, ok := t.Holds.Exclude(digest)
	if !ok {
		return false, nil
	}
	defer done()
	t.mu.RLock()
	current := t.epoch != 0 && t.epoch == req.GetEpoch()
	t.mu.RUnlock()
	if !current || t.imageUsed(digest) {
		return false, nil
	}
	ctx = context.WithoutCancel(ctx)
	if err := t.cfg.Images.Remove(ctx, digest); err != nil {
		return errors.Is(err, errdefs.ErrNotFound), err
	}
	return true, t.cfg.Journal.RemoveImage(ctx, digest) // after a crash, RecoverImages removes the record
}

// SetEpoch sets the registration under which the node evicts, and waits for the deletions in progress. A registration calls it with 0
// before it lists the images, so that a new server never learns of an image that an earlier one evicts.
func (t *Tracker) SetEpoch(epoch int64) {
	t.mu.Lock()
	t.epoch = epoch
	marked := slices.Collect(maps.Keys(t.evicting))
	t.mu.Unlock()
	for _, digest := range marked {
		t.Holds.Hold(digest)
		t.Holds.Release(digest)
	}
}

// Retains returns nil if the node stores an image for a template and is not evicting it.
func (t *Tracker) Retains(ctx context.Context, digest string) error {
	t.mu.RLock()
	marked := t.evicting[digest] // before the file is checked, because an eviction clears the mark last
	t.mu.RUnlock()
	if marked {
		return errdefs.Conflictf("node %s is cordoned or is evicting image %.80q", t.cfg.Node, digest)
	}
	known, err := t.cfg.Journal.Images(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(known, func(k journal.Image) bool { return k.Digest == digest && len(k.Templates) > 0 }) {
		return errdefs.NotFoundf("node %s stores image %.80q for no template", t.cfg.Node, digest)
	}
	im, err := t.cfg.Images.Get(ctx, digest)
	if im.Damaged {
		return errdefs.Conflictf("node %s has a damaged copy of image %s", t.cfg.Node, digest)
	}
	return err
}
