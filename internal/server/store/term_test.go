package store

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
)

// beginTerm begins a term on a store, and counts the notifications of its end.
func beginTerm(t *testing.T, s *Store, ends *atomic.Int64) *Term {
	t.Helper()
	p := &Peer{Local: s, File: PeerFile{ID: "aaaaaa"}, cfg: Config{Logger: slog.New(slog.DiscardHandler), QuotaBytes: s.quota}}
	term, err := p.Lead(t.Context(), "192.0.2.1:3003", func(error) { ends.Add(1) })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := term.Close(); err != nil {
			t.Error(err)
		}
	})
	return term
}

func TestDeposedLeaderCannotWrite(t *testing.T) {
	s := newTestStore(t)
	var oldEnds, newEnds atomic.Int64
	old := beginTerm(t, s, &oldEnds)
	write := func(term *Term, value string) error {
		_, err := newCollection[string](term.client, "probe", "probe").put(t.Context(), "key", value)
		return err
	}
	if err := errors.Join(write(old, "first"), old.Confirm(t.Context())); err != nil {
		t.Fatal(err)
	}

	current := beginTerm(t, s, &newEnds)
	if current.Leader.Term.Compare(old.Leader.Term) <= 0 {
		t.Errorf("term %s follows term %s", current.Leader.Term, old.Leader.Term)
	}
	if err := write(current, "second"); err != nil {
		t.Fatal(err)
	}
	for name, err := range map[string]error{"Confirm": old.Confirm(t.Context()), "put": write(old, "late"), "Resign": old.Resign(t.Context())} {
		if !errors.Is(err, ErrDeposed) {
			t.Errorf("%s of the old leader: %v; want ErrDeposed", name, err)
		}
	}
	if got, err := newCollection[string](s.client, "probe", "probe").get(t.Context(), "key"); err != nil || got.Value != "second" {
		t.Errorf("the record is %q, %v; want the new leader's", got.Value, err)
	}
	if oldEnds.Load() == 0 || newEnds.Load() != 0 {
		t.Errorf("%d notifications for the old term and %d for the new one", oldEnds.Load(), newEnds.Load())
	}
}
