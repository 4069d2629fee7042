package artifacts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/reconcile"
	"github.com/cloister-dev/cloister/internal/node/transfer"
)

// garbage is an image that no template needs. Tracker.mu guards it.
type garbage struct {
	retryAt time.Time
	tries   int
	busy    bool
}

// imageUsed reports whether a sandbox, a checkpoint or a build needs an image.
func (t *Tracker) imageUsed(digest string) bool {
	if t.Holds.Held(digest) {
		return true
	}
	for used := range t.usedImages {
		if used == digest {
			return true
		}
	}
	return false
}

// usedImages yields the image of each sandbox and checkpoint. Sandboxes come first, because one may leave a checkpoint when it stops.
func (t *Tracker) usedImages(yield func(digest string) bool) {
	for _, digest := range t.cfg.Sandboxes.Images() {
		if !yield(digest) {
			return
		}
	}
	for _, m := range t.cfg.Checkpoints.List() {
		if !yield(m.ImageDigest) {
			return
		}
	}
}

// FreeImage deletes an image unless it is in use. The reconcile loop retries failures.
func (t *Tracker) FreeImage(ctx context.Context, digest string) {
	done, ok := t.Holds.Exclude(digest) // a fetch must not adopt the image while it is being deleted
	if !ok {
		return
	}
	defer done()
	if t.imageUsed(digest) { // only now can no new user appear
		return
	}
	t.mu.Lock()
	g := t.garbage[digest]
	mine := g != nil && !g.busy
	if mine {
		g.busy = true
	}
	t.mu.Unlock()
	if !mine {
		return
	}
	err := t.cfg.Images.Remove(ctx, digest)
	if err == nil || errors.Is(err, errdefs.ErrNotFound) {
		err = t.cfg.Journal.RemoveImage(ctx, digest)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		delete(t.garbage, digest)
		t.cfg.Log.InfoContext(ctx, "image deleted", slog.String("image", digest))
		return
	}
	g.busy = false
	g.retryAt = time.Now().UTC().Add(retry.After(g.tries))
	g.tries++
	t.cfg.Log.WarnContext(ctx, "image not deleted, retrying", slog.String("image", digest), slog.Time("at", g.retryAt), slog.Any("err", err))
}

// ObserveGarbage returns the images that no template needs.
func (t *Tracker) ObserveGarbage() []reconcile.GarbageState {
	t.mu.RLock()
	out := make([]reconcile.GarbageState, 0, len(t.garbage))
	for digest, g := range t.garbage {
		out = append(out, reconcile.GarbageState{Digest: digest, Used: g.busy, RetryAt: g.retryAt})
	}
	t.mu.RUnlock()
	for i := range out {
		out[i].Used = out[i].Used || t.imageUsed(out[i].Digest)
	}
	return out
}

// FetchMissing fetches the image or checkpoint that a create needs and the node lacks, or a damaged image. checkpointID may be empty.
func (t *Tracker) FetchMissing(ctx context.Context, template types.TemplateID, digest, checkpointID string, from transfer.Sources) error {
	if from.None() {
		return nil
	}
	if checkpointID != "" {
		if _, err := t.cfg.Checkpoints.Get(checkpointID); errors.Is(err, errdefs.ErrNotFound) {
			_, _, err = t.Transfers.Checkpoint(ctx, checkpointID, from, false)
			return err
		}
		template = "" // the checkpoint needs the image
	}
	if im, err := t.cfg.Images.Get(ctx, digest); !errors.Is(err, errdefs.ErrNotFound) && !im.Damaged {
		return err
	}
	_, err := t.Transfers.Image(ctx, digest, template, from)
	return err
}

// RecordImage records a local image as needed by a template. Without a template, the image stays only while it is in use.
func (t *Tracker) RecordImage(ctx context.Context, im *store.Image, template types.TemplateID) error {
	t.cfg.Images.MarkUsed(im.Digest)
	known, err := t.cfg.Journal.Images(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(known, func(k journal.Image) bool { return k.Digest == im.Digest })
	if i >= 0 && (template == "" || slices.Contains(known[i].Templates, template)) {
		return nil
	}
	record := journal.Image{Digest: im.Digest, TemplateID: template, Bytes: im.Bytes, BuiltAt: time.Now().UTC()}
	if template != "" {
		return t.KeepImage(ctx, record)
	}
	if err := t.cfg.Journal.PutImage(ctx, record); err != nil {
		return err
	}
	_, err = t.ReleaseImage(ctx, "", im.Digest)
	return err
}

// KeepImage records that a template needs an image.
func (t *Tracker) KeepImage(ctx context.Context, im journal.Image) error {
	t.cfg.Images.MarkUsed(im.Digest)
	if err := t.cfg.Journal.PutImage(ctx, im); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.garbage, im.Digest)
	return nil
}

// ReleaseImage drops a template's reference to an image and reports whether it was the last one. The image is then deleted after its last
// use.
func (t *Tracker) ReleaseImage(ctx context.Context, template types.TemplateID, digest string) (removed bool, err error) {
	removed, err = t.cfg.Journal.ReleaseImage(ctx, template, digest)
	if removed {
		t.addGarbage(digest)
	}
	return removed, err
}

func (t *Tracker) addGarbage(digest string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.garbage[digest] == nil {
		t.garbage[digest] = &garbage{}
	}
}

// RecoverImages reconciles the journal's images with those on disk.
func (t *Tracker) RecoverImages(ctx context.Context) error {
	if err := t.cfg.Images.Recover(ctx); err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	have, err := t.cfg.Images.List(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	present := make(map[string]bool, len(have))
	for i := range have {
		present[have[i].Digest] = true
	}
	ims, err := t.cfg.Journal.Images(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	for _, im := range ims {
		if !present[im.Digest] {
			t.cfg.Log.WarnContext(ctx, "image is missing", slog.String("image", im.Digest), slog.String("template_id", string(im.TemplateID)))
			if err := t.cfg.Journal.RemoveImage(ctx, im.Digest); err != nil {
				return err
			}
			continue
		}
		if im.Removed {
			t.addGarbage(im.Digest)
		}
	}
	return nil
}

// SweepImages deletes unreferenced images that the previous process composed or fetched just before it exited.
func (t *Tracker) SweepImages(ctx context.Context) error {
	have, err := t.cfg.Images.List(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	known, err := t.cfg.Journal.Images(ctx)
	if err != nil {
		return fmt.Errorf("recover images: %w", err)
	}
	for i := range have {
		digest := have[i].Digest
		named := slices.ContainsFunc(known, func(k journal.Image) bool { return k.Digest == digest })
		if have[i].Base == "" && !have[i].Fetched || named || t.imageUsed(digest) {
			continue
		}
		t.cfg.Log.InfoContext(ctx, "unreferenced image deleted", slog.String("image", digest))
		if err := t.cfg.Images.Remove(ctx, digest); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return fmt.Errorf("recover images: %w", err)
		}
	}
	return nil
}
