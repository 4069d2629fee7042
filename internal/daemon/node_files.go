package daemon

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/server/history"
)

// openFiles opens the node's journal and, for a local API, its event history. On the first start these wait for the disk, so the sentry is
// unpacked concurrently.
func (rs *roles) openFiles(ctx context.Context, capacity types.Resources, gpus []string) (*journal.Journal, *history.History, error) {
	var unpacking sync.WaitGroup
	defer unpacking.Wait()
	unpacking.Go(func() { _, _ = sentry.Install(rs.path("node", "bin")) }) // sentryPath tries again, and reports a failure
	jr, err := rs.openJournal(ctx, capacity, gpus)
	if err != nil || rs.server != nil {
		return jr, nil, err
	}
	past, err := history.Open(ctx, history.Config{
		Path: rs.path("node", "history.db"), Logger: rs.log, MaxAge: rs.cfg.EventRetention, MaxEvents: int64(rs.cfg.MaxEvents),
	})
	if err != nil {
		return nil, nil, fmt.Errorf("open the node's history: %w", err)
	}
	rs.closers = append(rs.closers, past.Close)
	return jr, past, nil
}

// openJournal opens the node's journal. A joined node uses its member ID as the node ID.
func (rs *roles) openJournal(ctx context.Context, capacity types.Resources, gpus []string) (*journal.Journal, error) {
	known := cmp.Or(rs.lock.Holder.Node, restoredNode(rs.cfg.DataDir))
	if rs.member != nil {
		known = types.NodeID(rs.member.identity.Member().ID)
	}
	jr, err := journal.Open(ctx, datadir.JournalPath(rs.cfg.DataDir), journal.Options{
		Capacity: capacity, GPUs: gpus, MaxSandboxes: rs.cfg.MaxSandboxes, NodeID: known, ProvideDisk: rs.disk.Provide,
	})
	if err != nil {
		return nil, fmt.Errorf("open journal: %w", err)
	}
	rs.closers = append(rs.closers, jr.Close)
	if rs.member != nil && jr.NodeID() != known {
		return nil, errdefs.Conflictf("the journal in %s belongs to node %s, but this host joined as %s: run `cloister leave --force` to delete both, then join again",
			rs.path("node"), jr.NodeID(), known)
	}
	if rs.Roles.Server {
		if err := recordOwnNode(rs.cfg.DataDir, jr.NodeID()); err != nil { // a full disk must not prevent a start
			rs.log.WarnContext(ctx, "node ID not stored for backups", slog.Any("err", err))
		}
	}
	return jr, checkRunningRange(ctx, rs.cfg, jr)
}
