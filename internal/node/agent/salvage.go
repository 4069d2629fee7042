package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// salvageTries is how often the node tries to save a dead guest's files while the failure may pass, such as a full disk.
const salvageTries = 10

// mayHaveFiles reports whether stopping a sandbox's guest could destroy files that its user wants back.
func mayHaveFiles(r *journal.Record, e journal.Ending) bool {
	return e.State != types.StateDeleted && r.Engine.SharesKernel()
}

// salvage makes the files of a lost or failed sandbox its recovery point, before the guest's Stop deletes them. It returns the ending that
// applies then. After an error, the caller must not stop the guest yet.
//
// Preconditions: the caller holds in.op, and the sandbox is stopping.
func (gs *guests) salvage(ctx context.Context, in *instance, e journal.Ending) (journal.Ending, error) {
	r := in.record()
	from, ok := gs.engine.(engine.Salvager)
	if !ok || !mayHaveFiles(&r, e) {
		return e, nil
	}
	m, err := gs.saveRemains(ctx, from, &r)
	switch passing := errors.Is(err, errdefs.ErrUnavailable) || errors.Is(err, syscall.ENOSPC); {
	case isNotFound(err):
		return e, nil
	case passing && in.failures() < salvageTries:
		return e, fmt.Errorf("save the files of sandbox %s: %w", in.id, err)
	case err != nil:
		gs.log.ErrorContext(ctx, "files of a stopped sandbox not saved", slog.String("sandbox_id", string(in.id)), slog.Any("err", err))
		e.Reason += fmt.Sprintf("; its latest files could not be saved: %.*s", maxReasonBytes, err.Error())
		return e, nil
	}
	const kept = "; its latest files were saved, without its processes"
	e.Reason = strings.TrimSuffix(e.Reason, kept) + kept // a restart may repeat the salvage
	e.Recover = e.State == types.StateLost || now().Sub(r.RecoveredAt) > minRecoveryGap
	replaced := r.RecoveryPoint.Checkpoint
	r.RecoveryPoint, r.Ending = types.RecoveryPoint{Checkpoint: m.ID, At: m.CreatedAt, Kind: m.Kind, Bytes: m.Bytes}, e
	if err := gs.apply(ctx, in, r, transition{durable: true}); err != nil { // the guest's own files are deleted next
		return e, err
	}
	gs.dropLater(replaced)
	return e, nil
}

// saveRemains commits a checkpoint with the files of a stopping sandbox's guest.
func (gs *guests) saveRemains(ctx context.Context, from engine.Salvager, r *journal.Record) (none checkpoint.Manifest, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.Resources.SaveTimeout(gs.cfg.PauseTimeout))
	defer cancel()
	id := wire.NewPauseID(r.ID, r.Generation+1)
	if err := gs.saves.Remove(id); err != nil { // of an attempt that the journal has not recorded
		return none, err
	}
	st, err := gs.saves.Begin(id)
	if err != nil {
		return none, err
	}
	saved, err := from.Salvage(ctx, r.ID, st.Dir())
	if errors.Is(err, errdefs.ErrConflict) { // it still runs, but has lost its network or its time to be paused
		defer gs.cpu.Prioritize(r.ID, engine.GuestRunning)()
		saved, err = gs.engine.Save(ctx, r.ID, engine.SaveSpec{Dir: st.Dir(), Kind: engine.SaveFiles, Hold: true})
	}
	if err != nil {
		return none, errors.Join(err, st.Discard())
	}
	m := manifestOf(r, types.CheckpointFiles)
	m.Pause, m.Bytes = true, saved.Bytes+saved.SharedBytes
	return gs.saves.Commit(st, m)
}

// failures returns how often the sandbox's pending work has failed in a row.
func (in *instance) failures() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.tries
}
