package agent

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
)

// sentrySweep is the time between two checks for sentry binaries that nothing needs.
const sentrySweep = 30 * time.Second

// sentries stores the sentry binaries of the gVisor versions that sandboxes and checkpoints need.
type sentries interface {
	transfer.Sentries
	Trust(digests []string)
	Sweep(needed func(version string) bool) (deleted []string, err error)
}

// guestVersion returns the gVisor version that runs a guest, or "" if gVisor does not run it.
func (gs *guests) guestVersion(id types.SandboxID) string {
	if e, ok := gs.engine.(engine.Versioner); ok {
		return e.GuestVersion(id)
	}
	return ""
}

// sentryOf returns the gVisor version that the engine's files in dir need, or "" if they need no particular one.
func (gs *guests) sentryOf(dir string) (string, error) {
	if e, ok := gs.engine.(engine.Versioner); ok {
		return e.CheckpointVersion(dir)
	}
	return "", nil
}

// checkpointVersion is sentryOf for a checkpoint in the store.
func (gs *guests) checkpointVersion(id string) (string, error) {
	held, err := gs.saves.Hold(id)
	if err != nil {
		return "", err
	}
	defer held.Release()
	return gs.sentryOf(held.Dir)
}

// isCurrent reports whether a version is empty or the engine's own.
func (gs *guests) isCurrent(version string) bool {
	return version == "" || version == gs.engine.Caps().Version
}

// setEngineVersion records the version of a new guest. The next change writes it to the journal.
func (in *instance) setEngineVersion(version string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.rec.EngineVersion = version
}

// needsSentry reports whether a sandbox or a checkpoint of the node depends on a gVisor version. An unreadable checkpoint may.
func (gs *guests) needsSentry(version string) bool {
	return slices.ContainsFunc(gs.instances(), func(in *instance) bool {
		r := in.record()
		return r.State != types.StateCreating && r.GVisor() == version
	}) || slices.ContainsFunc(gs.saves.List(), func(m checkpoint.Manifest) bool {
		needed, err := gs.checkpointVersion(m.ID)
		return needed == version || err != nil && !isNotFound(err)
	})
}

// checkFirstSentry returns ErrConflict if sandboxes or checkpoints of the node need a sentry of types.FirstGVisor, and neither this binary
// nor the node has one. Otherwise the sentry is then in the node's directory, where later binaries and backups find it.
func (gs *guests) checkFirstSentry(ctx context.Context, records []journal.Record, guests []engine.Guest) error {
	if gs.sentries == nil {
		return nil
	}
	var users []string
	for _, g := range guests {
		if !g.Running || gs.guestVersion(g.ID) != types.FirstGVisor {
			continue
		}
		if slices.ContainsFunc(records, func(r journal.Record) bool { return r.ID == g.ID && !r.Warm && r.BuildID == "" }) {
			users = append(users, "sandbox "+string(g.ID))
		}
	}
	for _, m := range gs.saves.List() {
		if version, _ := gs.checkpointVersion(m.ID); version == types.FirstGVisor { // no sentry loads an unreadable one
			users = append(users, "checkpoint "+m.ID)
		}
	}
	if len(users) == 0 {
		return nil
	}
	_, err := gs.sentries.Path(types.FirstGVisor)
	if isNotFound(err) {
		return errdefs.Conflictf("this binary lacks the sentry for checkpoints of 0.1 to 0.3, which this node needs for %s (%d in all): %s; "+
			"until then, the previous version still runs them", users[0], len(users), types.FirstSentryRemedy)
	}
	if err != nil { // such as a full disk; a resume tries again
		gs.log.WarnContext(ctx, "older sentry not unpacked", slog.Any("err", err))
	}
	return nil
}

// sweepSentries deletes unused sentry binaries until ctx is done.
func (gs *guests) sweepSentries(ctx context.Context) {
	if gs.sentries == nil {
		return
	}
	tick := time.NewTicker(sentrySweep)
	defer tick.Stop()
	for {
		deleted, err := gs.sentries.Sweep(gs.needsSentry)
		if err != nil {
			gs.log.WarnContext(ctx, "unused sentries not deleted", slog.Any("err", err))
		} else if len(deleted) > 0 {
			gs.log.InfoContext(ctx, "unused sentries deleted", slog.Any("paths", deleted))
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
