package store

import (
	"errors"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestLimitedKeys(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		user := types.UserRef{Name: "ada", ID: "u1"}
		for hash, k := range map[string]Key{
			"h1": {User: user}, "h2": {ExpiresAt: time.Now().Add(time.Hour).UTC()}, "h3": {User: user, Session: true, ExpiresAt: time.Now().Add(time.Hour).UTC()},
		} {
			k.Hash = hash
			made, err := s.CreateKey(t.Context(), k)
			if err != nil {
				t.Fatal(err)
			}
			if err := s.loadKeys(t.Context()); err != nil {
				t.Fatal(err)
			}
			got, err := s.KeyByHash(hash)
			if err != nil || got.ID != made.ID || got.User != k.User || got.Session != k.Session || !got.ExpiresAt.Equal(k.ExpiresAt) {
				t.Errorf("%s: %+v, %v", hash, got, err)
			}
		}
		if _, err := s.CreateKey(t.Context(), Key{Hash: "over", ExpiresAt: time.Now().Add(-time.Second)}); err != nil {
			t.Fatal(err)
		}
		if _, err := s.KeyByHash("over"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("expired key: %v, want ErrNotFound", err)
		}
	})
}

func TestKeyLookupsFollowRevocation(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ada := types.UserRef{Name: "ada", ID: "u1"}
		made, err := s.CreateKey(t.Context(), Key{Hash: "h1", User: ada})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.CreateKey(t.Context(), Key{Hash: "h2", User: types.UserRef{Name: "ada", ID: "u2"}}); err != nil {
			t.Fatal(err)
		}
		if k, ok := s.KeyByID(made.ID); !ok || k.User != ada || len(s.UserKeys(ada)) != 1 {
			t.Errorf("by ID: %+v, %v; by user: %+v", k, ok, s.UserKeys(ada))
		}
		if err := s.RevokeKey(t.Context(), made.ID); err != nil {
			t.Fatal(err)
		}
		if _, ok := s.KeyByID(made.ID); ok || len(s.UserKeys(ada)) != 0 {
			t.Error("a revoked key is still found")
		}
	})
}
