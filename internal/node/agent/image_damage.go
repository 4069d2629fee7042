package agent

import (
	"context"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// relistDelay lets the server's next creates bring sources for a good copy of the image.
const relistDelay = 10 * time.Second

// imageUpkeep maintains the image store.
type imageUpkeep interface {
	Recover(ctx context.Context) error
	Scrub(ctx context.Context, withdraw func(digest string))
	Damages(ctx context.Context) int
}

// scrubImages deletes each damaged image once nothing uses it, until ctx is done. The node then registers again without the image, so that
// the server uses another copy.
func (a *Agent) scrubImages(ctx context.Context) {
	a.images.Scrub(ctx, func(digest string) {
		deleted, err := a.artifacts.Withdraw(ctx, digest)
		if err != nil && ctx.Err() == nil {
			a.log.WarnContext(ctx, "damaged image not withdrawn", slog.String("image", digest), slog.Any("err", err))
		}
		a.pools.markStale(func(k poolKey, _ types.TemplateID) bool { return k.Digest == digest })
		if deleted {
			a.log.WarnContext(ctx, "damaged image removed", slog.String("image", digest))
			a.withdrawals.Add(1)
			a.wakeReporters()
		}
	})
}

func (rg *registry) isDamaged(ctx context.Context, digest string) bool {
	im, _ := rg.images.Get(ctx, digest) // a start reports a missing image
	return im.Damaged
}

// checkNewFrom rejects a new sandbox from a damaged image. After its ErrNotFound, the server tries other nodes, and sends sources for a good
// copy with the next create.
func (rg *registry) checkNewFrom(ctx context.Context, digest string) error {
	if !rg.isDamaged(ctx, digest) {
		return nil
	}
	return errdefs.NotFoundf("image %s is damaged on node %s: build or pull its template again", digest, rg.node)
}

// relistIfRejected registers the node again some time after checkNewFrom has rejected a create from a checkpoint. The server takes that error
// for a missing checkpoint, although it is intact and may be the only copy.
func (a *Agent) relistIfRejected(ctx context.Context, k poolKey) {
	if k.Checkpoint == "" || !a.isDamaged(ctx, k.Digest) {
		return
	}
	a.tasks.run(func(ctx context.Context) {
		if retry.Wait(ctx, relistDelay) {
			a.withdrawals.Add(1)
			a.wakeReporters()
		}
	})
}

// pauseIfDamaged pauses a running sandbox whose guest has a damaged image file open. If a good copy has replaced the file, the server
// resumes the sandbox on that.
func (a *Agent) pauseIfDamaged(ctx context.Context, in *instance) {
	if a.images.Damages(ctx) == 0 || !in.tryLock(opPause) {
		return
	}
	r, cause := in.record(), types.CauseRestart
	im, _ := a.images.Get(ctx, r.ImageDigest) // a missing image has no mark
	if im.Damaged {
		cause = types.CauseDamaged
	}
	affected := im.Damaged && !r.AcceptsDamage || !im.Damaged && in.launchedBefore(im.ReplacedAt)
	started := affected && r.State == types.StateRunning && r.BuildID == "" && in.alive() && a.tasks.run(func(ctx context.Context) {
		defer a.release(in)
		in.markDamaged()
		if err := a.saver.pause(ctx, in, types.CheckpointMemory, cause, "its image was found to be damaged"); err != nil {
			a.log.WarnContext(ctx, "sandbox on a damaged image not paused, retrying", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		}
	})
	if !started {
		a.release(in)
	}
}

// checkImage returns ErrConflict if a sandbox's image is damaged. If its user has accepted that, a pause that no user asked for ends anyway.
func (rg *registry) checkImage(ctx context.Context, r *journal.Record) error {
	if r.AcceptsDamage && r.Interrupted || !rg.isDamaged(ctx, r.ImageDigest) {
		return nil
	}
	return errdefs.Conflictf("the image of sandbox %s is damaged: build or pull the same image again; a paused sandbox can also accept corrupt files "+
		"with `cloister sandbox resume --allow-damaged %[1]s`", r.ID)
}

// checkWarmImage rejects a warm sandbox that has opened its image before a good copy replaced it.
func (rg *registry) checkWarmImage(ctx context.Context, r *journal.Record) error {
	if im, _ := rg.images.Get(ctx, r.ImageDigest); r.StartedAt.Before(im.ReplacedAt) {
		return errdefs.Unavailablef("sandbox %s was prestarted from a damaged image", r.ID)
	}
	return nil
}
