package store

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// The modification time of an image's directory is that of its last verification.
const (
	// scrubInterval is how often a stored image is verified.
	scrubInterval = 7 * 24 * time.Hour
	// scrubRound is the longest time between two rounds of Scrub.
	scrubRound = time.Minute
	// After each image, Scrub rests scrubRest times as long as it has read.
	scrubRest = 3
	// damagedTime, in seconds since 1970, is the modification time that marks a damaged file. Replacing the file clears the mark in every release.
	damagedTime = 2
)

// Scrub verifies the images that are due, until ctx is done. In each round, it passes every damaged image to withdraw, and then calls
// afterRound.
func (s *Store) Scrub(ctx context.Context, withdraw func(digest string), afterRound func()) {
	for wait := scrubRound; ; wait = min(2*wait, scrubRound) {
		s.scrubDue(ctx)
		for _, img := range s.Records(ctx) {
			if img.Damaged {
				withdraw(img.Digest)
			}
		}
		afterRound()
		select {
		case <-ctx.Done():
			return
		case <-s.suspected:
			wait = time.Second // a warm pool soon releases its image
		case <-time.After(wait):
		}
	}
}

// scrubDue verifies images for about one round.
func (s *Store) scrubDue(ctx context.Context) {
	deadline := time.Now().Add(scrubRound)
	for _, img := range s.Records(ctx) {
		dir, _ := s.dirOf(img.Digest) // a stored digest is valid
		if info, err := os.Stat(dir); err != nil || img.Damaged || time.Since(info.ModTime()) < scrubInterval {
			continue
		}
		startedAt := time.Now()
		switch err := s.checkImage(ctx, img.Digest); {
		case err == nil:
			s.setVerified(img.Digest, startedAt)
		case ctx.Err() == nil && !errors.Is(err, errdefs.ErrConflict) && !errors.Is(err, errdefs.ErrNotFound):
			s.log.WarnContext(ctx, "image not verified, retrying", slog.String("image", img.Digest), slog.Any("err", err))
			s.setVerified(img.Digest, startedAt.Add(time.Hour-scrubInterval))
		}
		if !retry.Wait(ctx, scrubRest*time.Since(startedAt)) || time.Now().After(deadline) {
			return
		}
	}
}

func (s *Store) setVerified(digest string, at time.Time) {
	if dir, err := s.dirOf(digest); err == nil {
		_ = os.Chtimes(dir, time.Time{}, at) // at worst the image is verified at another time
	}
}

// Suspect has Scrub verify the matching images now, also after a restart.
func (s *Store) Suspect(ctx context.Context, matches func(*Image) bool) {
	for _, img := range s.Records(ctx) {
		if matches(img) {
			s.setVerified(img.Digest, time.Unix(1, 0))
		}
	}
	select {
	case s.suspected <- struct{}{}:
	default:
	}
}

// markDamaged records that f, the file of an image, is damaged, and returns the error for the user. It suspects the images that may share
// the damaged blocks.
func (s *Store) markDamaged(ctx context.Context, digest string, f *os.File, why string) error {
	s.recordMu.Lock()
	img, err := s.Get(ctx, digest)
	isNew := err == nil && !img.Damaged && IsLinked(f)
	if isNew {
		img.Damaged = true
		s.catalog.put(img)
		_ = os.Chtimes(f.Name(), time.Time{}, time.Unix(damagedTime, 0)) // at worst Scrub finds the damage again after a restart
	}
	s.recordMu.Unlock()
	if isNew {
		s.log.ErrorContext(ctx, "image damaged", slog.String("image", digest), slog.String("err", why))
		s.Suspect(ctx, func(other *Image) bool { return other.Digest == digest || img.mayFetchFrom(other) })
	}
	return errdefs.Conflictf("image %s is damaged: %s; build or pull its template again", digest, why)
}

// IsLinked reports whether f's path still names f.
func IsLinked(f *os.File) bool {
	open, err := f.Stat()
	named, namedErr := os.Stat(f.Name())
	return err == nil && namedErr == nil && os.SameFile(open, named)
}
