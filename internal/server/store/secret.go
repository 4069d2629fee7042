package store

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// SecretRecords stores the cluster's secrets, encrypted with a master key in the store's directory.
type SecretRecords struct {
	*base
	seal    sealer
	secrets collection[sealed]
}

const (
	// masterKeyName is the file with the master key. It is outside etcd, so that a database snapshot alone reveals no secrets.
	masterKeyName  = "master.key"
	masterKeyBytes = 32
	maxSecretBytes = 4096
	clusterIDBytes = 16
)

// sealed is a secret as it is stored: AES-256-GCM under the master key, with the secret's name as associated data.
type sealed struct {
	Nonce []byte `json:"nonce"`
	Box   []byte `json:"box"`
}

// sealer encrypts and decrypts secrets.
type sealer struct {
	aead cipher.AEAD
}

// openSealer reads the master key, or creates it for a new store. It never creates one for an existing store, because that would silently
// lose all secrets.
func openSealer(path string, create bool) (sealer, error) {
	key, err := readMasterKey(path)
	if errors.Is(err, os.ErrNotExist) && create {
		key, err = createMasterKey(path)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		return sealer{}, errdefs.Unavailablef("master key %s is missing and the store's secrets need it: restore the file", path)
	case err != nil:
		return sealer{}, err
	}
	return newSealer(key)
}

func newSealer(key []byte) (sealer, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return sealer{}, fmt.Errorf("master key: %w", err)
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return sealer{}, fmt.Errorf("master key: %w", err)
	}
	return sealer{aead: aead}, nil
}

func newMasterKey() []byte {
	key := make([]byte, masterKeyBytes)
	_, _ = rand.Read(key) // crypto/rand never returns an error
	return key
}

func readMasterKey(path string) ([]byte, error) {
	text, err := os.ReadFile(path) //nolint:gosec // the path is the operator's data directory
	if err != nil {
		return nil, fmt.Errorf("read master key: %w", err)
	}
	key := make([]byte, masterKeyBytes)
	if len(text) < 2*masterKeyBytes {
		return nil, errdefs.Invalidf("master key %s has %d bytes, expected %d: restore the file", path, len(text), 2*masterKeyBytes)
	}
	if _, err := hex.Decode(key, text[:2*masterKeyBytes]); err != nil {
		return nil, fmt.Errorf("read master key %s: %w", path, err)
	}
	return key, nil
}

// createMasterKey generates a key and writes it atomically.
func createMasterKey(path string) ([]byte, error) {
	key := newMasterKey()
	if err := durable.Write(path, []byte(hex.EncodeToString(key)+"\n"), 0o600); err != nil {
		return nil, fmt.Errorf("create master key: %w", err)
	}
	return key, nil
}

func (s sealer) seal(name string, plain []byte) sealed {
	nonce := make([]byte, s.aead.NonceSize())
	_, _ = rand.Read(nonce) // crypto/rand never returns an error
	return sealed{Nonce: nonce, Box: s.aead.Seal(nil, nonce, plain, []byte(name))}
}

func (s sealer) open(name string, box sealed) ([]byte, error) {
	if len(box.Nonce) != s.aead.NonceSize() {
		return nil, errdefs.Invalidf("secret %q is damaged: nonce of %d bytes", name, len(box.Nonce))
	}
	plain, err := s.aead.Open(nil, box.Nonce, box.Box, []byte(name))
	if err != nil {
		return nil, fmt.Errorf("decrypt secret %q: it was encrypted with a different master key: %w", name, err)
	}
	return plain, nil
}

// Secret returns the named cluster secret, creating it from size random bytes on first use. All callers get the same bytes. Errors:
// ErrInvalid if it exists with another size.
func (sr *SecretRecords) Secret(ctx context.Context, name string, size int) ([]byte, error) {
	if err := checkName("secret", name); err != nil {
		return nil, err
	}
	if size < 1 || size > maxSecretBytes {
		return nil, errdefs.Invalidf("secret %q of %d bytes: must be 1 to %d", name, size, maxSecretBytes)
	}
	for range maxRetries {
		r, err := sr.secrets.get(ctx, name)
		if err == nil {
			return sr.openSecret(name, r.Value, size)
		}
		if !errors.Is(err, errdefs.ErrNotFound) {
			return nil, err
		}
		plain := make([]byte, size)
		_, _ = rand.Read(plain) // crypto/rand never returns an error
		_, err = sr.secrets.create(ctx, name, sr.seal.seal(name, plain))
		if err == nil {
			return plain, nil
		}
		if !isConflict(err) {
			return nil, err
		}
	}
	return nil, sr.secrets.changed(name)
}

func (sr *SecretRecords) openSecret(name string, box sealed, size int) ([]byte, error) {
	plain, err := sr.seal.open(name, box)
	if err != nil {
		return nil, err
	}
	if len(plain) != size {
		return nil, errdefs.Invalidf("secret %q has %d bytes, expected %d", name, len(plain), size)
	}
	return plain, nil
}

// ClusterID returns the cluster's permanent ID of 32 hex characters, creating it on first use.
func (sr *SecretRecords) ClusterID(ctx context.Context) (string, error) {
	raw, err := sr.Secret(ctx, "cluster-id", clusterIDBytes)
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(raw), nil
}
