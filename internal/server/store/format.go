package store

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// The formats of a store. A binary refuses to open a store whose format it does not know.
const (
	// FormatFiles is the format of a server that has always been the only one. Webhooks are files in its data directory.
	FormatFiles = 1
	// FormatDocuments is the format of a store that is or was replicated. Webhooks are Documents.
	FormatDocuments = 2
	newestFormat    = FormatDocuments
)

func (b *base) counters() collection[int64] {
	return newCollection[int64](b.client, "counters", "counter")
}

// Format returns the store's format. Errors: ErrUnsupported if it is newer than this build.
func (s *Store) Format(ctx context.Context) (int64, error) {
	r, err := orNone(s.counters().get(ctx, "format"))
	if r.Value > newestFormat {
		return 0, errdefs.Unsupportedf("the store has format %d and this build supports up to %d: run a newer cloister", r.Value, newestFormat)
	}
	return max(r.Value, FormatFiles), err
}

// SetFormat stores the format.
func (s *Store) SetFormat(ctx context.Context, format int64) error {
	_, err := s.counters().put(ctx, "format", format)
	return err
}

// Era returns the era of the store's terms. It is 0 unless the store was restored.
func (s *Store) Era(ctx context.Context) (int64, error) {
	r, err := orNone(s.counters().get(ctx, "era"))
	return r.Value, err
}

// BeginEra raises the era of a restored store, and returns it. The era is at least the Unix time, so that it also exceeds the eras of
// earlier restores, which the backup does not know.
func (s *Store) BeginEra(ctx context.Context, now time.Time) (int64, error) {
	era, err := s.Era(ctx)
	if err != nil {
		return 0, err
	}
	era = max(era+1, now.Unix())
	_, err = s.counters().put(ctx, "era", era)
	return era, err
}

// RaiseFinishedLevel stores the level of the cluster's last finished upgrade, unless it is at least that already.
func (s *Store) RaiseFinishedLevel(ctx context.Context, l types.Level) error {
	r, err := orNone(s.counters().get(ctx, "finished-level"))
	if err == nil && r.Value < int64(l) {
		_, err = s.counters().put(ctx, "finished-level", int64(l))
	}
	return err
}
