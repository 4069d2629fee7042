package daemon

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// keyring creates and looks up API keys in the store.
type keyring struct{ store *store.Store }

// CreateKey generates a key and stores its hash.
func (k keyring) CreateKey(ctx context.Context, req apikeys.KeyRequest) (apikeys.Key, string, error) {
	made, err := auth.NewKey()
	if err != nil {
		return apikeys.Key{}, "", fmt.Errorf("generate key: %w", err)
	}
	next := store.Key{
		Name: req.Name, Hash: made.Hash, Hint: made.Hint, Role: req.Role, Project: req.Project, Permissions: req.Permissions, Ancestors: req.Ancestors, User: req.User, Session: req.Session,
		SignedIn: req.SignedIn, ExpiresAt: req.ExpiresAt,
	}
	next.Admin = keyInfo(next).IsClusterAdmin()
	kept, err := k.store.CreateKey(ctx, next)
	if err != nil {
		return apikeys.Key{}, "", err
	}
	return keyInfo(kept), made.Secret, nil
}

// Keys lists the keys.
func (k keyring) Keys(ctx context.Context) ([]apikeys.Key, error) {
	kept, err := k.store.Keys(ctx)
	if err != nil {
		return nil, err
	}
	out := make([]apikeys.Key, 0, len(kept))
	for _, one := range kept {
		out = append(out, keyInfo(one))
	}
	return out, nil
}

// KeyByID finds a key in memory.
func (k keyring) KeyByID(id string) (apikeys.Key, bool) {
	kept, ok := k.store.KeyByID(id)
	return keyInfo(kept), ok
}

// UserKeys finds the keys and sessions of a user in memory.
func (k keyring) UserKeys(u types.UserRef) []apikeys.Key {
	kept := k.store.UserKeys(u)
	out := make([]apikeys.Key, 0, len(kept))
	for _, one := range kept {
		out = append(out, keyInfo(one))
	}
	return out
}

// RenameKey renames a key.
func (k keyring) RenameKey(ctx context.Context, id, name string) (apikeys.Key, error) {
	kept, err := k.store.RenameKey(ctx, id, name)
	return keyInfo(kept), err
}

// RevokeKey revokes a key.
func (k keyring) RevokeKey(ctx context.Context, id string) error { return k.store.RevokeKey(ctx, id) }

// Authenticate returns the key for a secret, or ErrNotFound. For an expired or revoked key, the error is an EndedError. It reads only from
// memory.
func (k keyring) Authenticate(_ context.Context, secret string) (apikeys.Key, error) {
	hash := auth.Hash(secret)
	found, err := k.store.KeyByHash(hash)
	if err != nil {
		if was, ended := k.store.EndedByHash(hash); ended {
			err = &apikeys.EndedError{Key: keyInfo(was.Key), RevokedAt: was.RevokedAt}
		}
		return apikeys.Key{}, err
	}
	k.store.NoteKeyUse(found.ID)
	return keyInfo(found), nil
}

func keyInfo(k store.Key) apikeys.Key {
	return apikeys.Key{
		ID: k.ID, Name: k.Name, Project: k.Project, Hint: k.Hint, Role: cmp.Or(k.Role, types.KeyAdmin), Permissions: k.Permissions, Ancestors: k.Ancestors, User: k.User, Session: k.Session,
		SignedIn: k.SignedIn, CreatedAt: k.CreatedAt, ExpiresAt: k.ExpiresAt, LastUsedAt: k.LastUsedAt,
	}
}
