package audit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// syncInterval is how often lines are synced to disk, and so the most that a power failure can lose.
	syncInterval = time.Second
	// headInterval is how often the head is stored. After a crash, the removal of lines from the last interval cannot be detected.
	headInterval = 5 * time.Second
	// expireInterval is how often expired files are deleted.
	expireInterval = time.Hour
)

// heads stores the head of the chain, out of reach of an attacker who can write only the files.
type heads interface {
	// AuditHead returns the stored head, or ErrNotFound.
	AuditHead(ctx context.Context) (types.AuditHead, error)
	PutAuditHead(ctx context.Context, head types.AuditHead) error
}

// Config configures a Log. To, Metrics and the failure callback are optional.
type Config struct {
	// Dir is the directory of the log files. It is created with the first record.
	Dir   string
	Heads heads
	Log   *slog.Logger
	// These limit the age and the total size of the log.
	MaxAge   time.Duration
	MaxBytes int64
	// To is an additional destination for the lines: "file:PATH", "stdout" or "syslog".
	To      string
	Metrics prometheus.Registerer
	// OnWriteError is called with the error when writes start to fail, and with nil when they recover.
	OnWriteError func(ctx context.Context, why error)
	// Replicated means that queued records reach the files only through the leader: see Chain and Apply.
	Replicated bool
}

// Log is the audit log of a server.
type Log struct {
	cfg   Config
	queue queue
	out   *forwarder
	// replicator is set while this server leads a replicated log. draining is held from a peek at the queue until the drop.
	replicator atomic.Pointer[Replicator]
	draining   sync.Mutex

	// mu guards the following fields and the files, and is held during writes.
	mu sync.Mutex
	// at is the last written line, and head the head in the store.
	at   position
	head types.AuditHead
	// synced is the last line that is known to be on disk.
	synced position
	// torn is the size of the current file before an interrupted write, or -1 if there was none.
	torn    int64
	failing bool
}

// Open finds the end of the log. It writes nothing.
func Open(ctx context.Context, cfg Config) (*Log, error) {
	l := &Log{cfg: cfg, queue: newQueue(), torn: -1, at: position{hash: noHash}}
	if cfg.To != "" {
		out, err := newForwarder(cfg.To, cfg.Log)
		if err != nil {
			return nil, err
		}
		l.out = out
	} else { // an archive must receive every entry, and no flood can push entries out of it
		l.queue.floods.dailyBytes = int(cfg.MaxBytes / callerShares)
	}
	with := promauto.With(cfg.Metrics)
	with.NewCounterFunc(prometheus.CounterOpts{
		Name: "cloister_audit_lost_total", Help: "Requests dropped from the audit log because writes failed until the queue was full.",
	}, func() float64 { return float64(l.queue.lostTotal()) })
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_audit_waiting_records", Help: "Records queued for writing to the audit log.",
	}, func() float64 { return float64(l.queue.size()) })
	with.NewCounterFunc(prometheus.CounterOpts{
		Name: "cloister_audit_unsent_total", Help: "Audit log lines that were not delivered to the audit-to destination.",
	}, func() float64 { return float64(l.out.unsent()) })
	head, err := cfg.Heads.AuditHead(ctx)
	if errors.Is(err, errdefs.ErrNotFound) {
		return l, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the head of the audit log: %w", err)
	}
	if err := l.resume(ctx, head); err != nil {
		return nil, fmt.Errorf("read the audit log: %w", err)
	}
	return l, nil
}

// Add queues a record. It does no I/O.
func (l *Log) Add(r Record) { l.queue.add(r) }

// Run writes records until ctx is canceled, and then writes the rest of the queue.
func (l *Log) Run(ctx context.Context) error {
	if l.out != nil {
		defer l.out.run()()
	}
	flush, head, tidy := time.NewTicker(syncInterval), time.NewTicker(headInterval), time.NewTicker(expireInterval)
	defer flush.Stop()
	defer head.Stop()
	defer tidy.Stop()
	filled, save, finish := l.queue.filled, l.save, l.close
	if l.cfg.Replicated {
		filled, save, finish = nil, l.trySave, l.sync // storing the head would need a quorum
	}
	for {
		var err error
		saved := false
		select {
		case <-filled:
			err = l.do(ctx, l.write)
		case <-flush.C:
			l.queue.summarize(time.Now())
			err = l.do(ctx, l.write, l.sync)
		case <-head.C:
			err, saved = l.do(ctx, l.write, save), true
		case <-tidy.C:
			err = l.do(ctx, l.expire)
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), headInterval)
			defer cancel()
			l.queue.summarize(time.Time{})
			if err = l.do(last, l.write, finish); err != nil {
				l.cfg.Log.LogAttrs(last, slog.LevelError, "audit records are lost", slog.Int("records", l.queue.size()), slog.String("err", err.Error()))
			}
			return nil
		}
		if err != nil || saved {
			l.reportHealth(ctx, err)
		}
	}
}

// do runs steps under the lock and stops at the first error.
func (l *Log) do(ctx context.Context, steps ...func(context.Context) error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// reportHealth reports when writes start to fail and when they recover. Only Run calls it.
func (l *Log) reportHealth(ctx context.Context, err error) {
	if (err != nil) == l.failing {
		return
	}
	l.failing = err != nil
	if err != nil {
		l.cfg.Log.LogAttrs(ctx, slog.LevelError, "audit log cannot be written; queuing records in memory", slog.String("err", err.Error()))
	}
	if l.cfg.OnWriteError != nil {
		l.cfg.OnWriteError(ctx, err)
	}
}

// Freeze writes the queued records and calls f while the files and the stored head do not change. New records wait in the queue.
func (l *Log) Freeze(ctx context.Context, f func(context.Context) error) error {
	l.Commit(ctx)
	return l.do(ctx, func(ctx context.Context) error {
		_ = l.write(ctx) // continue if the disk is full; Run reports write errors
		_ = l.save(ctx)
		return f(ctx)
	})
}
