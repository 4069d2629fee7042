package agent

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/builder"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/reconcile"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// artifacts tracks which images and checkpoints the node needs, and fetches missing ones.
type artifacts struct {
	*registry
	transfers *transfer.Transfers
	held      builder.Holds // images and layers that are in use

	mu      sync.RWMutex
	garbage map[string]*garbage // images that no template needs, by digest
	// evicting has the images whose eviction is in progress. epoch is the registration under which the node evicts; 0 for none.
	evicting map[string]bool
	epoch    int64
}

// garbage is an image that no template needs. artifacts.mu guards it.
type garbage struct {
	retryAt time.Time
	tries   int
	busy    bool
}

// RemoveTemplate drops a template's reference to an image. The image is deleted once no other template, sandbox or checkpoint needs it.
func (a *Agent) RemoveTemplate(ctx context.Context, req *agentv1.RemoveTemplateRequest) (*agentv1.RemoveTemplateResponse, error) {
	template, digest := types.TemplateID(req.GetTemplateId()), req.GetImageDigest()
	if !image.IsDigest(digest) {
		return nil, wire.ToConnectError(errdefs.Invalidf("image digest %.80q: expected sha256: and 64 hex digits", digest))
	}
	removed, err := a.artifacts.releaseImage(ctx, template, digest)
	if err != nil {
		return nil, wire.ToConnectError(fmt.Errorf("remove template %.80q: %w", req.GetTemplateId(), err))
	}
	a.pools.markStale(func(k poolKey, of types.TemplateID) bool { return k.Digest == digest && (of == template || removed) })
	if !removed {
		return &agentv1.RemoveTemplateResponse{}, nil
	}
	a.artifacts.freeImage(ctx, digest)
	a.wakeReconciler()
	return &agentv1.RemoveTemplateResponse{}, nil
}

// ListTemplateImages returns the images that the node stores for templates.
func (a *Agent) ListTemplateImages(ctx context.Context, _ *agentv1.ListTemplateImagesRequest) (*agentv1.ListTemplateImagesResponse, error) {
	known, err := a.journal.Images(ctx)
	if err != nil {
		return nil, wire.ToConnectError(fmt.Errorf("list the images of templates: %w", err))
	}
	resp := &agentv1.ListTemplateImagesResponse{}
	for _, im := range known {
		var ids []string
		for _, id := range im.Templates {
			ids = append(ids, string(id))
		}
		if len(ids) > 0 {
			resp.Images = append(resp.Images, &agentv1.TemplateImage{Digest: im.Digest, TemplateIds: ids})
		}
	}
	return resp, nil
}

// imageUsed reports whether a sandbox, a checkpoint or a build needs an image.
func (ar *artifacts) imageUsed(digest string) bool {
	if ar.held.Held(digest) {
		return true
	}
	for used := range ar.usedImages {
		if used == digest {
			return true
		}
	}
	return false
}

// usedImages yields the image of each sandbox and checkpoint. Sandboxes come first, because one may leave a checkpoint when it stops.
func (ar *artifacts) usedImages(yield func(digest string) bool) {
	for _, in := range ar.instances() {
		if r := in.record(); !r.State.Ended() && !yield(r.ImageDigest) {
			return
		}
	}
	for _, m := range ar.saves.List() {
		if !yield(m.ImageDigest) {
			return
		}
	}
}

// freeImage deletes an image unless it is in use. The reconcile loop retries failures.
func (ar *artifacts) freeImage(ctx context.Context, digest string) {
	done, ok := ar.held.Exclude(digest) // a fetch must not adopt the image while it is being deleted
	if !ok {
		return
	}
	defer done()
	if ar.imageUsed(digest) { // only now can no new user appear
		return
	}
	ar.mu.Lock()
	g := ar.garbage[digest]
	mine := g != nil && !g.busy
	if mine {
		g.busy = true
	}
	ar.mu.Unlock()
	if !mine {
		return
	}
	err := ar.images.Remove(ctx, digest)
	if err == nil || isNotFound(err) {
		err = ar.journal.RemoveImage(ctx, digest)
	}
	ar.mu.Lock()
	defer ar.mu.Unlock()
	if err == nil {
		delete(ar.garbage, digest)
		ar.log.InfoContext(ctx, "image deleted", slog.String("image", digest))
		return
	}
	g.busy = false
	g.retryAt = now().Add(retry.After(g.tries))
	g.tries++
	ar.log.WarnContext(ctx, "image not deleted, retrying", slog.String("image", digest), slog.Time("at", g.retryAt), slog.Any("err", err))
}

// observeGarbage returns the images that no template needs.
func (ar *artifacts) observeGarbage() []reconcile.GarbageState {
	ar.mu.RLock()
	out := make([]reconcile.GarbageState, 0, len(ar.garbage))
	for digest, g := range ar.garbage {
		out = append(out, reconcile.GarbageState{Digest: digest, Used: g.busy, RetryAt: g.retryAt})
	}
	ar.mu.RUnlock()
	for i := range out {
		out[i].Used = out[i].Used || ar.imageUsed(out[i].Digest)
	}
	return out
}

// fetchMissing fetches the image or checkpoint that a create needs and the node lacks, from the sources in the request.
func (ar *artifacts) fetchMissing(ctx context.Context, o *createSpec) error {
	if o.sources.None() {
		return nil
	}
	if id := o.pool.Checkpoint; id != "" {
		if _, err := ar.saves.Get(id); isNotFound(err) {
			_, _, err = ar.transfers.Checkpoint(ctx, id, o.sources, false)
			return err
		}
	}
	if _, err := ar.images.Path(o.pool.Digest); !isNotFound(err) {
		return err
	}
	template := o.template
	if o.pool.Checkpoint != "" {
		template = "" // the checkpoint needs it
	}
	_, err := ar.transfers.Image(ctx, o.pool.Digest, template, o.sources)
	return err
}

// recordImage records a local image as needed by a template. Without a template, the image stays only while it is in use.
func (ar *artifacts) recordImage(ctx context.Context, im *image.Image, template types.TemplateID) error {
	ar.images.MarkUsed(im.Digest)
	known, err := ar.journal.Images(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(known, func(k journal.Image) bool { return k.Digest == im.Digest })
	if i >= 0 && (template == "" || slices.Contains(known[i].Templates, template)) {
		return nil
	}
	record := journal.Image{Digest: im.Digest, TemplateID: template, Bytes: im.Bytes, BuiltAt: now()}
	if template != "" {
		return ar.keepImage(ctx, record)
	}
	if err := ar.journal.PutImage(ctx, record); err != nil {
		return err
	}
	_, err = ar.releaseImage(ctx, "", im.Digest)
	return err
}

// keepImage records that a template needs an image.
func (ar *artifacts) keepImage(ctx context.Context, im journal.Image) error {
	ar.images.MarkUsed(im.Digest)
	if err := ar.journal.PutImage(ctx, im); err != nil {
		return err
	}
	ar.mu.Lock()
	defer ar.mu.Unlock()
	delete(ar.garbage, im.Digest)
	return nil
}

// releaseImage drops a template's reference to an image and reports whether it was the last one. The image is then deleted after its last
// use.
func (ar *artifacts) releaseImage(ctx context.Context, template types.TemplateID, digest string) (removed bool, err error) {
	removed, err = ar.journal.ReleaseImage(ctx, template, digest)
	if removed {
		ar.addGarbage(digest)
	}
	return removed, err
}

func (ar *artifacts) addGarbage(digest string) {
	ar.mu.Lock()
	defer ar.mu.Unlock()
	if ar.garbage[digest] == nil {
		ar.garbage[digest] = &garbage{}
	}
}

// dropStaleCopy deletes a stale local copy of a checkpoint that is about to be fetched as a replica. Such a copy is left over from a sandbox
// that moved away, and would be deleted later. It returns ErrConflict if a sandbox on this node needs the checkpoint.
func (ar *artifacts) dropStaleCopy(id string) error {
	m, err := ar.saves.Get(id)
	if err != nil || m.Replica || !m.Pause {
		return nil //nolint:nilerr // a missing checkpoint is fetched
	}
	if in := ar.ownerOf(id); in != nil {
		return errdefs.Conflictf("checkpoint %s is in use by sandbox %s on node %s and cannot be stored as a replica now", id, in.id, ar.node)
	}
	return ar.saves.Remove(id)
}

// storedParcel returns the parcel that was fetched with a checkpoint, or ErrNotFound if there is none.
func (ar *artifacts) storedParcel(id string) (*agentv1.Parcel, error) {
	raw, err := ar.saves.Parcel(id)
	if err != nil {
		return nil, err
	}
	p := &agentv1.Parcel{}
	if err := proto.Unmarshal(raw, p); err != nil {
		return nil, errdefs.Invalidf("decode the parcel of checkpoint %s: %v", id, err)
	}
	return p, nil
}

// forgetReplica deletes the replica of another node's checkpoint. It does nothing if the replica is missing or a sandbox on this node needs
// it.
func (ar *artifacts) forgetReplica(ctx context.Context, id string) error {
	if err := checkpoint.CheckID(id); err != nil {
		return err
	}
	if m, err := ar.saves.Get(id); err != nil || !m.Replica || ar.ownerOf(id) != nil {
		return nil //nolint:nilerr // already deleted
	}
	if err := ar.saves.Remove(id); err != nil {
		return err
	}
	ar.log.InfoContext(ctx, "replica deleted", slog.String("op", "forget"), slog.String("checkpoint_id", id))
	ar.wakeReconciler() // its image may have lost its last user
	return nil
}

// ownCheckpoints returns the pause checkpoints and recovery points of the node's sandboxes.
func (ar *artifacts) ownCheckpoints() map[string]bool {
	own := map[string]bool{}
	for _, in := range ar.instances() {
		r := in.record()
		own[r.Checkpoint], own[r.RecoveryPoint.Checkpoint] = true, true
	}
	return own
}

// replicas returns the IDs of the checkpoints that this node stores for other nodes.
func (ar *artifacts) replicas() (ids []string) {
	own := ar.ownCheckpoints()
	for _, m := range ar.saves.List() {
		if m.Replica && !own[m.ID] {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// recoverImages reconciles the journal's images with those on disk.
func (ar *artifacts) recoverImages(ctx context.Context) error {
	if err := ar.images.Recover(ctx); err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	have, err := ar.images.List(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	present := make(map[string]bool, len(have))
	for i := range have {
		present[have[i].Digest] = true
	}
	ims, err := ar.journal.Images(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	for _, im := range ims {
		if !present[im.Digest] {
			ar.log.WarnContext(ctx, "image is missing", slog.String("image", im.Digest), slog.String("template_id", string(im.TemplateID)))
			if err := ar.journal.RemoveImage(ctx, im.Digest); err != nil {
				return err
			}
			continue
		}
		if im.Removed {
			ar.addGarbage(im.Digest)
		}
	}
	return nil
}

// sweepImages deletes unreferenced images that the previous process composed or fetched just before it exited.
func (ar *artifacts) sweepImages(ctx context.Context) error {
	have, err := ar.images.List(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	known, err := ar.journal.Images(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	for i := range have {
		digest := have[i].Digest
		named := slices.ContainsFunc(known, func(k journal.Image) bool { return k.Digest == digest })
		if have[i].Base == "" && !have[i].Fetched || named || ar.imageUsed(digest) {
			continue
		}
		ar.log.InfoContext(ctx, "unreferenced image deleted", slog.String("image", digest))
		if err := ar.images.Remove(ctx, digest); err != nil && !isNotFound(err) {
			return fmt.Errorf("recover images: %w", err)
		}
	}
	return nil
}

// sweepCheckpoints deletes pause checkpoints that no sandbox refers to. The server manages all other checkpoints, including replicas.
func (ar *artifacts) sweepCheckpoints(ctx context.Context) error {
	needed := ar.ownCheckpoints()
	for _, m := range ar.saves.List() {
		if !m.Pause || m.Replica || needed[m.ID] {
			continue
		}
		ar.log.InfoContext(ctx, "unreferenced checkpoint deleted", slog.String("checkpoint_id", m.ID))
		if err := ar.saves.Remove(m.ID); err != nil {
			return fmt.Errorf("recover checkpoints: %w", err)
		}
	}
	return nil
}
