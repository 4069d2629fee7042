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
func (d *daemon) openFiles(ctx context.Context, capacity types.Resources, gpus []string) (*journal.Journal, *history.History, error) {
	var unpacking sync.WaitGroup
	defer unpacking.Wait()
	unpacking.Go(func() { _, _ = sentry.Install(d.path("node", "bin")) }) // sentryPath tries again, and reports a failure
	jr, err := d.openJournal(ctx, capacity, gpus)
	if err != nil || d.server != nil {
		return jr, nil, err
	}
	past, err := history.Open(ctx, history.Config{
		Path: d.path("node", "history.db"), Logger: d.log, MaxAge: d.cfg.EventRetention, MaxEvents: int64(d.cfg.MaxEvents),
	})
	if err != nil {
		return nil, nil, fmt.Errorf("open the node's history: %w", err)
	}
	d.closers = append(d.closers, past.Close)
	return jr, past, nil
}

// openJournal opens the node's journal. A joined node uses its member ID as the node ID.
func (d *daemon) openJournal(ctx context.Context, capacity types.Resources, gpus []string) (*journal.Journal, error) {
	known := cmp.Or(d.lock.Holder.Node, restoredNode(d.cfg.DataDir))
	if d.member != nil {
		known = types.NodeID(d.member.identity.Member().ID)
	}
	jr, err := journal.Open(ctx, datadir.JournalPath(d.cfg.DataDir), journal.Options{
		Capacity: capacity, GPUs: gpus, MaxSandboxes: d.cfg.MaxSandboxes, NodeID: known, ProvideDisk: d.disk.Provide,
	})
	if err != nil {
		return nil, fmt.Errorf("open journal: %w", err)
	}
	d.closers = append(d.closers, jr.Close)
	if d.member != nil && jr.NodeID() != known {
		return nil, errdefs.Conflictf("the journal in %s belongs to node %s, but this host joined as %s: run `cloister leave --force` to delete both, then join again",
			d.path("node"), jr.NodeID(), known)
	}
	if d.roles.Server {
		if err := recordOwnNode(d.cfg.DataDir, jr.NodeID()); err != nil { // a full disk must not prevent a start
			d.log.WarnContext(ctx, "node ID not stored for backups", slog.Any("err", err))
		}
	}
	return jr, checkRunningRange(ctx, d.cfg, jr)
}
