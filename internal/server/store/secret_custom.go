package store

import (
	"context"
	"errors"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// EnsureSecret returns the named cluster secret, creating it from fresh on first use. It must have 1 to 4,096 bytes. All callers get the same
// bytes.
func (s *Store) EnsureSecret(ctx context.Context, name string, fresh func() ([]byte, error)) ([]byte, error) {
	if err := checkName("secret", name); err != nil {
		return nil, err
	}
	for range maxRetries {
		r, err := s.secrets.get(ctx, name)
		if err == nil {
			return s.seal.open(name, r.Value)
		}
		if !errors.Is(err, errdefs.ErrNotFound) {
			return nil, err
		}
		plain, err := fresh()
		if err != nil {
			return nil, err
		}
		if len(plain) < 1 || len(plain) > maxSecretBytes {
			return nil, errdefs.Invalidf("secret %q of %d bytes: must be 1 to %d", name, len(plain), maxSecretBytes)
		}
		_, err = s.secrets.create(ctx, name, s.seal.seal(name, plain))
		if err == nil {
			return plain, nil
		}
		if !isConflict(err) {
			return nil, err
		}
	}
	return nil, s.secrets.changed(name)
}

// ReplaceSecret atomically replaces the named cluster secret with 1 to 4,096 bytes.
func (s *Store) ReplaceSecret(ctx context.Context, name string, plain []byte) error {
	if err := checkName("secret", name); err != nil {
		return err
	}
	if len(plain) < 1 || len(plain) > maxSecretBytes {
		return errdefs.Invalidf("secret %q of %d bytes: must be 1 to %d", name, len(plain), maxSecretBytes)
	}
	_, err := s.secrets.put(ctx, name, s.seal.seal(name, plain))
	return err
}

// ReadSecret returns the named cluster secret. Errors: ErrNotFound.
func (s *Store) ReadSecret(ctx context.Context, name string) ([]byte, error) {
	r, err := s.secrets.get(ctx, name)
	if err != nil {
		return nil, err
	}
	return s.seal.open(name, r.Value)
}
