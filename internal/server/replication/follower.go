package replication

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// pollInterval is how often a Follower applies new entries if no caller waits for them. A longer one saves transactions.
	pollInterval = 250 * time.Millisecond
	// pageSize is the number of entries that are applied in one transaction.
	pageSize = 64
)

// ErrBehind means that the log no longer has the entries that a server needs.
var ErrBehind = errors.New("this server's events and audit log are too far behind the replication log")

// readLog is a server's local replica of the log.
type readLog interface {
	ReadLog(ctx context.Context, after, limit int64) ([]store.LogEntry, error)
}

// FollowerConfig configures a Follower.
type FollowerConfig struct {
	Entries readLog
	History *history.History
	Audit   *audit.Log
	// Dir is a directory for temporary files, on the file system of the audit log.
	Dir string
	// Fetch returns the output of the leader's Follower.WriteCopy.
	Fetch func(ctx context.Context) (io.ReadCloser, error)
	Log   *slog.Logger
}

// Follower applies the log to a server's history and audit log.
type Follower struct {
	cfg FollowerConfig
	// wake has capacity 1 and signals that a caller waits.
	wake chan struct{}
	// read is the position of the last entry that CatchUp has read. It starts at 0, because a power failure can lose audit lines whose
	// events are in the history.
	read int64

	mu sync.Mutex
	// stored is the history's position. applied is the position up to which the audit log is complete too.
	stored, applied int64
	// logged identifies the audit records in the applied entries.
	logged audit.Marks
	// rounds counts the calls of CatchUp that have started. err is the result of the one with the number failed.
	rounds, failed int64
	err            error
	changed        chan struct{}
}

// NewFollower returns a Follower, which Run drives.
func NewFollower(ctx context.Context, cfg FollowerConfig) (*Follower, error) {
	stored, err := cfg.History.Position(ctx)
	return &Follower{cfg: cfg, wake: make(chan struct{}, 1), stored: stored, changed: make(chan struct{})}, err
}

// Run applies new entries until ctx is done.
func (f *Follower) Run(ctx context.Context) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for logged := ""; ; {
		err := f.CatchUp(ctx)
		if errors.Is(err, ErrBehind) {
			err = f.copyLeader(ctx)
		}
		if err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			f.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "replication log not applied; retrying", slog.Any("err", err))
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-f.wake:
		}
	}
}

// CatchUp applies all entries of the local replica. It must not be called concurrently with Run. Errors: ErrBehind.
func (f *Follower) CatchUp(ctx context.Context) (err error) {
	var round int64
	f.update(func() { f.rounds++; round = f.rounds })
	for n := pageSize; n == pageSize && err == nil; {
		n, err = f.applyPage(ctx)
	}
	if err != nil {
		f.update(func() { f.failed, f.err = round, err })
	}
	return err
}

// applyPage applies the next entries and returns their number.
func (f *Follower) applyPage(ctx context.Context) (int, error) {
	page, err := f.cfg.Entries.ReadLog(ctx, f.read, pageSize)
	if err != nil || len(page) == 0 {
		return 0, err
	}
	if f.stored == 0 || page[0].Position > f.stored+1 {
		return 0, ErrBehind
	}
	var lines []byte
	var updates []history.Update
	var end audit.End
	for _, raw := range page {
		e, err := decode(raw)
		if err != nil {
			return 0, err
		}
		if lines, end = append(lines, e.Audit...), e.AuditEnd; raw.Position <= f.stored {
			continue
		}
		u, err := e.update(raw.Position)
		if err != nil {
			return 0, err
		}
		updates = append(updates, u)
	}
	// The audit log goes first, so that a copy of it is never behind an earlier copy of the history.
	if err := f.cfg.Audit.Apply(ctx, lines); errors.Is(err, audit.ErrGap) || err == nil && f.cfg.Audit.End().Line < end.Line {
		return 0, ErrBehind
	} else if err != nil {
		return 0, err
	}
	if err := f.cfg.History.Apply(context.WithoutCancel(ctx), updates); err != nil {
		return 0, err
	}
	f.read = page[len(page)-1].Position
	f.update(func() { f.stored, f.applied, f.logged = max(f.stored, f.read), f.read, end.Marks })
	return len(page), nil
}

func (f *Follower) update(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
	close(f.changed)
	f.changed = make(chan struct{})
}

// Await returns once the entry at a position of the local replica is applied, or with the error that prevents it.
func (f *Follower) Await(ctx context.Context, position int64) error {
	f.mu.Lock()
	first := f.rounds + 1
	f.mu.Unlock()
	for woken := false; ; woken = true {
		f.mu.Lock()
		applied, failed, err, changed := f.applied, f.failed, f.err, f.changed
		f.mu.Unlock()
		switch {
		case applied >= position:
			return nil
		case failed >= first:
			return err
		case !woken:
			select {
			case f.wake <- struct{}{}:
			default:
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Durable returns the position up to which the entries are applied and on disk, so that the log no longer needs them.
func (f *Follower) Durable(ctx context.Context) (int64, error) {
	f.mu.Lock()
	applied := f.applied
	f.mu.Unlock()
	if err := f.cfg.Audit.Sync(ctx); err != nil {
		return 0, err
	}
	return applied, nil
}

// Logged identifies the audit records in the applied entries.
func (f *Follower) Logged() audit.Marks {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.logged
}
