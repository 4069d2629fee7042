package apikeys

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Keyring creates and looks up API keys in the store.
type Keyring struct{ Store *store.Store }

// CreateKey generates a key and stores its hash.
func (k Keyring) CreateKey(ctx context.Context, req KeyRequest) (Key, string, error) {
	made, err := auth.NewKey()
	if err != nil {
		return Key{}, "", fmt.Errorf("generate key: %w", err)
	}
	next := store.Key{
		Name: req.Name, Hash: made.Hash, Hint: made.Hint, Role: req.Role, Project: req.Project, Permissions: req.Permissions, Ancestors: req.Ancestors, User: req.User, Session: req.Session,
		SignedIn: req.SignedIn, ExpiresAt: req.ExpiresAt,
	}
	next.Admin = keyInfo(next).IsClusterAdmin()
	kept, err := k.Store.CreateKey(ctx, next)
	if err != nil {
		return Key{}, "", err
	}
	return keyInfo(kept), made.Secret, nil
}

// Keys lists the keys.
func (k Keyring) Keys(ctx context.Context) ([]Key, error) {
	kept, err := k.Store.Keys(ctx)
	if err != nil {
		return nil, err
	}
	out := make([]Key, 0, len(kept))
	for _, one := range kept {
		out = append(out, keyInfo(one))
	}
	return out, nil
}

// KeyByID finds a key in memory.
func (k Keyring) KeyByID(id string) (Key, bool) {
	kept, ok := k.Store.KeyByID(id)
	return keyInfo(kept), ok
}

// UserKeys finds the keys and sessions of a user in memory.
func (k Keyring) UserKeys(u types.UserRef) []Key {
	kept := k.Store.UserKeys(u)
	out := make([]Key, 0, len(kept))
	for _, one := range kept {
		out = append(out, keyInfo(one))
	}
	return out
}

// RenameKey renames a key.
func (k Keyring) RenameKey(ctx context.Context, id, name string) (Key, error) {
	kept, err := k.Store.RenameKey(ctx, id, name)
	return keyInfo(kept), err
}

// RevokeKey revokes a key.
func (k Keyring) RevokeKey(ctx context.Context, id string) error { return k.Store.RevokeKey(ctx, id) }

// Authenticate returns the key for a secret, or ErrNotFound. For an expired or revoked key, the error is an EndedError. It reads only from
// memory.
func (k Keyring) Authenticate(_ context.Context, secret string) (Key, error) {
	hash := auth.Hash(secret)
	found, err := k.Store.KeyByHash(hash)
	if err != nil {
		if was, ended := k.Store.EndedByHash(hash); ended {
			err = &EndedError{Key: keyInfo(was.Key), RevokedAt: was.RevokedAt}
		}
		return Key{}, err
	}
	k.Store.NoteKeyUse(found.ID)
	return keyInfo(found), nil
}

func keyInfo(k store.Key) Key {
	return Key{
		ID: k.ID, Name: k.Name, Project: k.Project, Hint: k.Hint, Role: cmp.Or(k.Role, types.KeyAdmin), Permissions: k.Permissions, Ancestors: k.Ancestors, User: k.User, Session: k.Session,
		SignedIn: k.SignedIn, CreatedAt: k.CreatedAt, ExpiresAt: k.ExpiresAt, LastUsedAt: k.LastUsedAt,
	}
}
