package store

import (
	"bytes"
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestEnsureSecretGeneratesOnce(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		made := 0
		once := func() ([]byte, error) { made++; return []byte("it"), nil }
		for range 2 {
			got, err := s.EnsureSecret(t.Context(), "authority", once)
			if err != nil || !bytes.Equal(got, []byte("it")) {
				t.Fatalf("secret: %q, %v", got, err)
			}
		}
		if made != 1 {
			t.Errorf("generated %d times, want 1", made)
		}
		empty := func() ([]byte, error) { return nil, nil }
		if _, err := s.EnsureSecret(t.Context(), "other", empty); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("an empty secret: %v", err)
		}
	})
}
