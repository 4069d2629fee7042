package checkpoint

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// hashDelay is the age at which a checkpoint is hashed. A resume that follows its pause directly does not compete with that.
	hashDelay = 2 * time.Second
	// scrubInterval is how often a stored checkpoint is verified.
	scrubInterval = 7 * 24 * time.Hour
	// scrubRetry is the delay after a failure other than damage, such as a full disk.
	scrubRetry = time.Minute
	// After each scrubBurst bytes, Scrub rests scrubRest times as long as it has read.
	scrubBurst = 32 << 20
	scrubRest  = 3
)

// Scrub hashes new checkpoints and verifies old ones, one at a time, until ctx is done.
func (s *Store) Scrub(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.scheduled:
		case <-timer.C:
		}
		e, all, wait := s.takeDue(time.Now())
		timer.Reset(wait)
		if e == nil {
			continue
		}
		err := s.scrub(ctx, e, all)
		if err != nil && ctx.Err() == nil && !errors.Is(err, ErrDamaged) && !errors.Is(err, errdefs.ErrNotFound) {
			s.log.WarnContext(ctx, "checkpoint not hashed, retrying", slog.String("checkpoint_id", e.manifest.ID), slog.Any("err", err))
			s.mu.Lock()
			e.checkAt, e.checkAll = time.Now().Add(scrubRetry), all
			s.mu.Unlock()
		}
	}
}

// takeDue returns the checkpoint to read now, and whether that includes the files that have a checksum. Without one, it returns how long
// to wait. New checkpoints precede old ones.
func (s *Store) takeDue(now time.Time) (due *entry, all bool, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wait = scrubInterval
	for _, e := range s.entries {
		switch {
		case e.pendingDelete || e.damage != nil:
		case e.checkAt.After(now):
			wait = min(wait, e.checkAt.Sub(now))
		case due == nil || e.checkAt.After(due.checkAt):
			due = e
		}
	}
	if due == nil {
		return nil, false, wait
	}
	all, due.checkAt, due.checkAll = due.checkAll, now.Add(scrubInterval), true
	return due, all, 0
}

// scrub does not pin the checkpoint, so that it delays no removal.
func (s *Store) scrub(ctx context.Context, e *entry, all bool) error {
	read, since := 0, time.Now()
	pace := func(n int) error {
		if read += n; read < scrubBurst {
			return nil
		}
		if !retry.Wait(ctx, scrubRest*time.Since(since)) || !s.isCurrent(e) {
			return context.Canceled
		}
		read, since = 0, time.Now()
		return nil
	}
	for _, name := range e.manifest.Names() {
		if _, known := s.checksums(e)[name]; known && !all {
			continue
		}
		if err := s.verifyFile(ctx, e, name, pace); err != nil {
			return err
		}
	}
	return s.writeChecksums(e)
}

// addLocked registers a checkpoint and schedules its next read. verifiedAt is zero if its checksums are not stored yet.
//
// Preconditions: s.mu is locked.
func (s *Store) addLocked(m *Manifest, sums Checksums, verifiedAt time.Time) {
	e := &entry{manifest: *m, sums: Checksums{}, passed: map[string]pass{}, checkAt: time.Now().Add(hashDelay)}
	for name := range m.Files {
		sum, ok := sums[name]
		if !ok {
			sum, ok = s.sharedSumLocked(name)
		}
		if ok {
			e.sums[name] = sum
		}
	}
	if !verifiedAt.IsZero() {
		e.checkAt, e.checkAll = verifiedAt.Add(scrubInterval), true
	}
	s.entries[m.ID] = e
	signal(s.scheduled)
}

// Suspect has Scrub verify a checkpoint soon. It does nothing for a missing one.
func (s *Store) Suspect(id string) {
	s.suspect(func(m *Manifest) bool { return m.ID == id })
}

// suspectShared suspects the checkpoints that have a shared file.
func (s *Store) suspectShared(name string) {
	if engine.IsShared(name) {
		s.suspect(func(m *Manifest) bool { return m.Files[name] > 0 })
	}
}

func (s *Store) suspect(matches func(*Manifest) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if matches(&e.manifest) {
			e.checkAt, e.checkAll = time.Now(), true
		}
	}
	signal(s.scheduled)
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
