package injection

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/issuer"
)

const keysDocument = "keys"

// Keys are the cluster's egress CA and its issuer of identity tokens.
type Keys struct {
	CA     *issuer.CA
	Tokens *issuer.Tokens
}

// storedKeys has DER values.
type storedKeys struct {
	CACert   []byte `json:"ca_cert"`
	CAKey    []byte `json:"ca_key"`
	TokenKey []byte `json:"token_key"`
}

// Keys returns the cluster's keys, and creates them on first use. Errors: ErrUnsupported on a node.
func (m *Manager) Keys(ctx context.Context) (*Keys, error) {
	if m.cfg.Store == nil {
		return nil, errNoServer()
	}
	m.keysMu.Lock()
	defer m.keysMu.Unlock()
	if m.keys != nil {
		return m.keys, nil
	}
	stored, err := m.ensureKeys(ctx)
	if err != nil {
		return nil, fmt.Errorf("load the egress CA: %w", err)
	}
	ca, caErr := issuer.ParseCA(stored.CACert, stored.CAKey)
	tokens, tokensErr := issuer.NewTokens(m.cluster.About.APIURL, stored.TokenKey)
	if err := errors.Join(caErr, tokensErr); err != nil {
		return nil, err
	}
	m.keys = &Keys{CA: ca, Tokens: tokens}
	return m.keys, nil
}

// CACertificate returns the certificate of the egress CA as PEM, or "" on a node.
func (m *Manager) CACertificate(ctx context.Context) (string, error) {
	if m.cfg.Store == nil {
		return "", nil
	}
	keys, err := m.Keys(ctx)
	if err != nil {
		return "", err
	}
	return keys.CA.PEM(), nil
}

func (m *Manager) ensureKeys(ctx context.Context) (k storedKeys, err error) {
	if stored, ok := m.storedKeys.Get(keysDocument); ok {
		return stored, nil
	}
	if k.CACert, k.CAKey, err = issuer.NewRoot(time.Now()); err != nil {
		return k, err
	}
	if k.TokenKey, err = issuer.NewTokenKey(); err != nil {
		return k, err
	}
	return k, m.storedKeys.Put(ctx, keysDocument, k)
}
