// Package storetest runs the real store in memory, and injects failures into its writes. It is only for tests, and works in a synctest bubble.
package storetest

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/store/memetcd"
)

// root is the prefix of the store's keys.
const root = "/cloister/1/"

// ErrTimeout is etcd's error for a write whose outcome is unknown. The store then returns ErrUnavailable with store.ErrUnconfirmed.
var ErrTimeout = context.DeadlineExceeded

// Store is a store on an in-memory backend.
type Store struct {
	*store.Store
	backend *memetcd.Server
}

// Open returns an empty store that runs until the test ends.
func Open(tb testing.TB) *Store {
	tb.Helper()
	backend := memetcd.New()
	s, err := store.OpenEphemeral(backend.Client(), slog.New(slog.DiscardHandler))
	if err != nil {
		tb.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- s.Run(tb.Context()) }()
	tb.Cleanup(func() {
		if err := errors.Join(<-done, s.Close()); err != nil {
			tb.Error(err)
		}
	})
	return &Store{Store: s, backend: backend}
}

// Intercept passes each write of a record whose key starts with prefix, such as "volumes/", to f. f may call commit before it returns, later,
// or never, and its error replaces etcd's response. Intercept replaces any earlier injection.
func (s *Store) Intercept(prefix string, f func(commit func()) error) {
	s.backend.Intercept(func(keys []string, commit func()) error {
		if slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, root+prefix) }) {
			return f(commit)
		}
		commit()
		return nil
	})
}

// FailWrites makes the writes below prefix time out. With committed, they take effect anyway.
func (s *Store) FailWrites(prefix string, committed bool) {
	s.Intercept(prefix, func(commit func()) error {
		if committed {
			commit()
		}
		return ErrTimeout
	})
}

// Heal ends the injection.
func (s *Store) Heal() { s.backend.Intercept(nil) }

// PutJSON writes a record directly, such as that of a server, which needs a raft member otherwise.
func (s *Store) PutJSON(tb testing.TB, key, record string) {
	tb.Helper()
	if _, err := s.backend.Client().Put(tb.Context(), root+key, `{"v":1,"d":`+record+`}`); err != nil {
		tb.Fatal(err)
	}
}
