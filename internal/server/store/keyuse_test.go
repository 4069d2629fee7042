package store

import (
	"context"
	"testing"
	"time"
)

// TestKeyUses checks that a key's last use is in memory immediately, is stored by Run, and is deleted with the key.
func TestKeyUses(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		used, err := s.CreateKey(t.Context(), Key{Name: "used", Hash: "h1"})
		if err != nil {
			t.Fatal(err)
		}
		idle, err := s.CreateKey(t.Context(), Key{Name: "idle", Hash: "h2"})
		if err != nil {
			t.Fatal(err)
		}
		s.NoteKeyUse(used.ID)
		if at := lastUse(t, s, used.ID); at.IsZero() || time.Since(at) > time.Hour {
			t.Errorf("last use before it is written: %v", at)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := s.Run(ctx); err != nil {
			t.Fatal(err)
		}
		if left := s.uses.pending(); len(left) != 0 {
			t.Errorf("not written when Run ended: %v", left)
		}
		if at := lastUse(t, s, used.ID); at.IsZero() {
			t.Error("the last use was not stored")
		}
		if at := lastUse(t, s, idle.ID); !at.IsZero() {
			t.Errorf("an unused key has last use %v", at)
		}
		s.NoteKeyUse(used.ID)
		if err := s.RevokeKey(t.Context(), used.ID); err != nil {
			t.Fatal(err)
		}
		s.flushUses(t.Context())
		if left, _, err := s.keyUse.list(t.Context()); err != nil || len(left) != 0 {
			t.Errorf("use records remain after revocation: %v, %v", left, err)
		}
	})
}

func lastUse(t *testing.T, s *Store, id string) time.Time {
	t.Helper()
	all, err := s.Keys(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range all {
		if k.ID == id {
			return k.LastUsedAt
		}
	}
	return time.Time{}
}

func TestKeyUsesSurviveAWriteError(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		for _, id := range []string{"a", "b", "c"} {
			s.NoteKeyUse(id)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		s.flushUses(ctx)
		if left := s.uses.pending(); len(left) != 3 {
			t.Errorf("pending after a failed write: %v, want all three", left)
		}
	})
}
