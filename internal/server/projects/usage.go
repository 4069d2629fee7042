package projects

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/cputime"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// UsageRecords stores the usage history of projects.
type UsageRecords interface {
	AddUsage(ctx context.Context, news types.UsageBatch) error
	// CountedRuns returns the runs from all stored updates.
	CountedRuns(ctx context.Context) ([]types.CountedRun, error)
	Usage(ctx context.Context, q types.UsageQuery) ([]types.Usage, error)
}

const (
	// sampleInterval is how often constant usage is stored. After a crash, the next server counts it from the last write. The interval
	// divides types.UsageStep, so no sample crosses a step.
	sampleInterval = time.Minute
	// changeInterval is how soon usage is stored after it has changed.
	changeInterval = time.Second
	// lastWrite is the sandbox ID of a CountedRun whose At is the time up to which usage is stored. No sandbox has it.
	lastWrite types.SandboxID = "last-write"
	// finalWriteTimeout limits the last write when the server stops.
	finalWriteTimeout = 5 * time.Second
	// maxUsage limits the entries in one response.
	maxUsage = 100_000
)

// Run stores the usage of projects periodically until ctx is canceled.
func (ps *Manager) Run(ctx context.Context) {
	if ps.usage == nil {
		return
	}
	ps.sampler.mu.Lock()
	ps.sampler.since = time.Now()
	ps.sampler.mu.Unlock()
	for last := time.Now(); retry.Wait(ctx, time.Until(time.Now().Truncate(changeInterval).Add(changeInterval))) && ctx.Err() == nil; {
		if !ps.cluster.Quotas.Changed() && time.Now().Truncate(sampleInterval).Equal(last.Truncate(sampleInterval)) {
			continue
		}
		last = time.Now()
		if err := ps.FlushUsage(ctx); err != nil {
			ps.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "project usage not stored; will retry", cluster.ErrAttr(err))
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalWriteTimeout)
	defer cancel()
	_ = ps.FlushUsage(last) // the database is shutting down too, and may be closed
}

// maxPending limits the batches that are buffered while writes fail.
const maxPending = 100_000

// sampler has the usage that is not stored yet. mu is held while it is written, so that the batches stay in order.
type sampler struct {
	mu sync.Mutex
	// since is the start of the current sample.
	since   time.Time
	pending []types.UsageBatch
}

// FlushUsage stores the usage up to now. After an error, the next call stores the rest.
func (ps *Manager) FlushUsage(ctx context.Context) error {
	s := &ps.sampler
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.since.IsZero() {
		return nil // Run has not started
	}
	now := time.Now()
	next := batches(ps.cluster.Quotas.Read(), ps.cluster.CPUTime.Read(now), s.since.UTC())
	if len(next) > 0 { // in the first batch, so that a crash between two counts nothing twice
		next[0].Runs = append(next[0].Runs, types.CountedRun{GuestRun: types.GuestRun{Sandbox: lastWrite}, At: now.UTC()})
	}
	s.pending = append(s.pending, next...)
	s.pending, s.since = s.pending[max(0, len(s.pending)-maxPending):], now
	for ; len(s.pending) > 0; s.pending = s.pending[1:] {
		if err := ps.usage.AddUsage(ctx, s.pending[0]); err != nil {
			return fmt.Errorf("store usage: %w", err)
		}
	}
	return nil
}

// retireUsage frees a name for a new project. The usage of a deleted project with that name moves to one that no project can have.
func (ps *Manager) retireUsage(ctx context.Context, p types.Project, now time.Time) error {
	if ps.usage == nil {
		return nil
	}
	if err := ps.FlushUsage(ctx); err != nil {
		return err
	}
	retired := types.Project(fmt.Sprintf("%s~%d", p, now.UnixMilli()))
	if err := ps.usage.AddUsage(ctx, types.UsageBatch{Renamed: map[types.Project]types.Project{p: retired}}); err != nil {
		return fmt.Errorf("separate the usage of an earlier project %s: %w", p, err)
	}
	return nil
}

// batches divides a sample into batches. Each has the CPU time of exactly its own runs, so a crash between two counts nothing twice.
func batches(reserved []types.Usage, changes []cputime.Change, since time.Time) (out []types.UsageBatch) {
	const size = types.MaxUsageItems / 2
	for len(reserved)+len(changes) > 0 {
		n, m := min(len(reserved), size), min(len(changes), size)
		b := types.UsageBatch{Usage: slices.Clone(reserved[:n])}
		for _, c := range changes[:m] {
			if b.Runs = append(b.Runs, c.Run); c.Added == 0 {
				continue
			}
			i := slices.IndexFunc(b.Usage, func(u types.Usage) bool { return u.Project == c.Project })
			if i < 0 {
				i, b.Usage = len(b.Usage), append(b.Usage, types.Usage{Project: c.Project})
			}
			b.Usage[i].Worked += c.Added.Seconds()
		}
		for i := range b.Usage {
			b.Usage[i].Since = since
		}
		out, reserved, changes = append(out, b), reserved[n:], changes[m:]
	}
	return out
}

// Usage returns the usage of the projects in the request's scope, for each span that starts in [since, until). Zero times mean the last 30
// days. Errors: ErrInvalid if there are too many entries.
func (ps *Manager) Usage(ctx context.Context, span time.Duration, since, until time.Time) ([]types.Usage, error) {
	if ps.usage == nil {
		return nil, errdefs.Unsupportedf("usage is recorded by the cluster's server; send the request there")
	}
	if until.IsZero() {
		until = time.Now()
	}
	if since.IsZero() {
		since = until.Add(-30 * types.UsageDay)
	}
	since, err := ps.LimitSince(ctx, types.ScopeOf(ctx), since)
	if err != nil {
		return nil, err
	}
	out, err := ps.usage.Usage(ctx, types.UsageQuery{Scope: types.ScopeOf(ctx), Span: span, Since: since.Truncate(span), Until: until, Limit: maxUsage + 1})
	if err != nil {
		return nil, fmt.Errorf("read the usage of projects: %w", err)
	}
	if len(out) > maxUsage {
		return nil, errdefs.Invalidf("the result has more than %d entries; query one project or a shorter period", maxUsage)
	}
	return out, nil
}
