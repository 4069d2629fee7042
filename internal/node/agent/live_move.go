package agent

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// A running sandbox moves live: its guest is streamed and never written to a file. On the source, the guest is frozen from the start of the
// stream until Return or Forget. On the target, it is loaded from the stream and stays frozen until Arrive. A guest outlives the node's
// process, so both nodes recover it after a restart. If a guest exits, only that node's copy is lost.

// isLiveMove reports whether a sandbox moves live rather than as a checkpoint.
func isLiveMove(r *journal.Record) bool {
	return r.State == types.StateMigrating && r.Checkpoint == ""
}

// Artifacts serves images, checkpoints and migrating guests to other nodes, and volume files to servers.
func (a *Agent) Artifacts() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", a.artifacts.Transfers.Handler(a.mover.sendGuest, a.mover.describeGuest))
	mux.Handle("/volumes/", a.Content(func(ctx context.Context) bool {
		if a.mover.memberOf == nil {
			return false
		}
		m, ok := a.mover.memberOf(ctx)
		return ok && m.Role == types.RoleServer
	}))
	return mux
}

// sendGuest streams the guest of a sandbox that departed with the given generation. The guest stays frozen afterwards.
func (mv *mover) sendGuest(w http.ResponseWriter, r *http.Request, generation int64) error {
	in, err := mv.visible(r.PathValue("id"))
	if err != nil {
		return err
	}
	startedAt := time.Now()
	if err := in.lock(r.Context(), opMove); err != nil {
		return err
	}
	defer mv.release(in)
	if err := mv.checkFetch(r.Context(), in, generation); err != nil {
		return err
	}
	ctx, done := in.interruptible(r.Context())
	defer done()
	var saved engine.Saved
	err = transfer.SendGuest(w, r, in.record().Resources, func(stream io.Writer) (err error) {
		saved, err = mv.guests.save(ctx, in, engine.SaveSpec{Kind: engine.SaveMemory, Stream: stream, Omit: r.URL.Query()["has"], Hold: true})
		return err
	})
	mv.metrics.saved("send", err, startedAt)
	if err != nil {
		return fmt.Errorf("send sandbox %s: %w", in.id, err)
	}
	mv.log.InfoContext(ctx, "sandbox sent", slog.String("op", "depart"), slog.String("sandbox_id", string(in.id)),
		slog.Int64("bytes", saved.Bytes), slog.Duration("after", time.Since(startedAt)))
	return nil
}

// describeGuest returns what the target needs to know before it requests the guest of a departed sandbox.
func (mv *mover) describeGuest(r *http.Request, generation int64) (info transfer.GuestInfo, err error) {
	in, err := mv.visible(r.PathValue("id"))
	if err == nil {
		err = mv.checkFetch(r.Context(), in, generation)
	}
	if err != nil {
		return info, err
	}
	if e, ok := mv.guests.engine.(engine.Sharer); ok {
		info.Shared = e.SharedFiles(in.id)
	}
	if usage, err := mv.guests.engine.Stats(r.Context(), in.id); err == nil { // the move works without it
		info.DiskBytes = usage.DiskBytes
	}
	return info, nil
}

// checkFetch returns an error unless the sandbox has departed with the generation, and the caller is its target.
func (mv *mover) checkFetch(ctx context.Context, in *instance, generation int64) error {
	switch rec := in.record(); {
	case !isLiveMove(&rec) || rec.Received || rec.Generation != generation:
		return errdefs.Conflictf("sandbox %s is %s with generation %d: only a sandbox that departed with generation %d can be sent",
			in.id, rec.State, rec.Generation, generation)
	case !mv.isTarget(ctx, rec.Targets):
		return errdefs.Deniedf("sandbox %s is moving to a different node", in.id)
	}
	return nil
}

// isTarget reports whether the caller may fetch a guest. A node that runs in a server's process authenticates as that server.
func (mv *mover) isTarget(ctx context.Context, targets []types.NodeID) bool {
	if len(targets) == 0 {
		return true
	}
	if mv.memberOf == nil {
		return false
	}
	m, ok := mv.memberOf(ctx)
	return ok && (m.Role == types.RoleServer || m.Role == types.RoleNode && slices.Contains(targets, types.NodeID(m.ID)))
}

// loadGuest streams an incoming sandbox's guest from the first peer and leaves it frozen.
//
// Preconditions: the caller holds in.op.
func (mv *mover) loadGuest(ctx context.Context, in *instance, departed int64, peers []transfer.Peer) (moved int64, err error) {
	release, err := mv.guests.acquireSlot(ctx, in, false)
	if err != nil {
		return 0, err
	}
	defer release()
	r := in.record()
	box := manifestOf(&r, types.CheckpointMemory)
	stream, err := mv.artifacts.Transfers.Guest(ctx, &box, departed, peers)
	if err != nil {
		return 0, err
	}
	defer stream.Close()
	defer mv.guests.cpu.Prioritize(in.id, engine.GuestStopped)()
	in.nextIncarnation()
	err = mv.guests.launch(ctx, in, engine.Spec{Stream: stream, StreamShared: stream.Shared, StreamVersion: r.GVisor(), Hold: true})
	return stream.Received.Bytes, err
}

// thawMoved thaws a frozen guest.
//
// Preconditions: the caller holds in.op.
func (mv *mover) thawMoved(ctx context.Context, in *instance) error {
	ctx, done := in.interruptible(ctx)
	defer done()
	defer mv.guests.cpu.Prioritize(in.id, engine.GuestRunning)()
	if err := mv.guests.engine.Thaw(ctx, in.id); err != nil {
		return fmt.Errorf("thaw sandbox %s: %w", in.id, err)
	}
	if r := in.record(); !r.Received {
		return nil // it has not moved, so its settings are current
	}
	g, err := mv.guests.awaitGuest(ctx, in)
	if err != nil {
		return err
	}
	return mv.guests.initGuest(ctx, in, g)
}

// saveLiveMove saves a frozen guest so that its sandbox can be paused. The returned record refers to the checkpoint.
//
// Preconditions: the caller holds in.op.
func (mv *mover) saveLiveMove(ctx context.Context, in *instance, r journal.Record) (journal.Record, error) {
	r.Checkpoint = wire.NewPauseID(r.ID, r.Generation)
	in.set(&r)
	m, err := mv.saver.saveFrozen(ctx, in, engine.SaveSpec{Kind: engine.SaveMemory})
	if err != nil {
		r.Checkpoint = ""
		in.set(&r)
		return r, err
	}
	r.Checkpoint, r.PausedKind, r.PausedBytes = m.ID, m.Kind, m.Bytes
	return r, nil
}

// recoverLiveMove recovers a sandbox that was in a live move when the previous process exited.
//
// Preconditions: the caller holds in.op.
func (mv *mover) recoverLiveMove(ctx context.Context, in *instance, running bool) error {
	if !running {
		return mv.cleanUpDeadMove(ctx, in)
	}
	if err := mv.guests.adoptNetwork(ctx, in); err != nil {
		mv.log.WarnContext(ctx, "network of a migrating sandbox is missing", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		return mv.cleanUpDeadMove(ctx, in)
	}
	if !mv.guests.watch(in) {
		return errdefs.Unavailablef("node %s is shutting down", mv.node)
	}
	return nil
}

// cleanUpDeadMove handles the exit of a migrating sandbox's guest. A received sandbox still exists on its source. For a departed sandbox,
// the server's Return or Forget shows whether it is lost or runs elsewhere.
//
// Preconditions: the caller holds in.op.
func (mv *mover) cleanUpDeadMove(ctx context.Context, in *instance) error {
	if in.record().Received {
		return mv.dropCopy(ctx, in)
	}
	return mv.removeGuest(ctx, in)
}
