package apikeys

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// A session is a key that a user gets by signing in. It has the user's permissions in every project until it expires.
const (
	SessionTTL = 7 * 24 * time.Hour
	// SSOSessionTTL applies to sessions from an identity provider, so that the user's roles are checked with it again sooner.
	SSOSessionTTL = 12 * time.Hour
	// maxSessions limits the sessions of one user. The oldest is evicted.
	maxSessions = 32
)

// maxClient limits the stored client name, in bytes.
const maxClient = 200

// StartSession creates a session for a user who has signed in, and returns it with its secret. from.Address may include a port.
func (km *Manager) StartSession(ctx context.Context, u types.UserRef, from types.LoginInfo) (Key, string, error) {
	life := SessionTTL
	if from.Provider {
		life = SSOSessionTTL
	}
	host, _, _ := net.SplitHostPort(from.Address)
	from.Address = cmp.Or(host, from.Address)
	from.Client = strings.ToValidUTF8(from.Client[:min(len(from.Client), maxClient)], "")
	for i, k := range sessionsAmong(km.records.UserKeys(u), u) {
		if i >= maxSessions-1 || time.Now().After(k.ExpiresAt) {
			if err := km.records.RevokeKey(ctx, k.ID); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
				return Key{}, "", err
			}
		}
	}
	return km.records.CreateKey(ctx, KeyRequest{Name: u.Name, Role: types.KeyAdmin, User: u, Session: true, SignedIn: from, ExpiresAt: time.Now().Add(life).UTC()})
}

// Sessions returns a user's sessions, the newest first.
func (km *Manager) Sessions(ctx context.Context, u types.UserRef) ([]Key, error) {
	all, err := km.records.Keys(ctx)
	return sessionsAmong(all, u), err
}

// sessionsAmong returns the user's sessions among the keys, the newest first.
func sessionsAmong(keys []Key, u types.UserRef) []Key {
	keys = slices.DeleteFunc(slices.Clone(keys), func(k Key) bool { return !k.Session || k.User != u })
	slices.SortStableFunc(keys, func(a, b Key) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return keys
}

// RevokeSession revokes one session of a user, or all of them if id is AllSessions. Errors: ErrNotFound.
func (km *Manager) RevokeSession(ctx context.Context, u types.UserRef, id string) error {
	all, err := km.Sessions(ctx, u)
	if err != nil {
		return err
	}
	ended := id == AllSessions
	for _, k := range all {
		if id != AllSessions && id != k.ID {
			continue
		}
		if err := km.records.RevokeKey(ctx, k.ID); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return err
		}
		ended = true
	}
	if !ended {
		return errdefs.NotFoundf("session %.80q does not exist", id)
	}
	return nil
}

// RevokeOtherSessions revokes all sessions of a user except the one with the ID stays.
func (km *Manager) RevokeOtherSessions(ctx context.Context, u types.UserRef, stays string) error {
	all, err := km.Sessions(ctx, u)
	errs := []error{err}
	for _, k := range all {
		if k.ID == stays {
			continue
		}
		if err := km.records.RevokeKey(ctx, k.ID); !errors.Is(err, errdefs.ErrNotFound) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// ValidKey returns a key or session of any project, unless it is revoked or expired. It reads memory only. Errors: ErrNotFound.
func (km *Manager) ValidKey(id string) (Key, error) {
	k, ok := km.records.KeyByID(id)
	if !ok || k.expired(time.Now()) {
		return Key{}, errdefs.NotFoundf("key %.80q does not exist", id)
	}
	return k, nil
}

// ValidKeysOf returns a user's keys and sessions that have not expired. The zero value selects the keys without a user. It reads memory only.
func (km *Manager) ValidKeysOf(u types.UserRef) []Key {
	now := time.Now()
	return slices.DeleteFunc(km.records.UserKeys(u), func(k Key) bool { return k.expired(now) })
}

// AllSessions selects every session of a user.
const AllSessions = "all"
