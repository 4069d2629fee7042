package store

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// KeyRecords stores API keys and their last use.
type KeyRecords struct {
	*base
	keys   collection[Key]
	guards collection[guard]
	keyUse collection[keyUse]

	cache *keyCache
	uses  keyUses
}

// Key is a stored API key. It has the hash of the secret, never the secret itself.
type Key struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	// Project owns the key.
	Project types.Project `json:"project"`
	// Hash is the lower-case hex SHA-256 of the secret.
	Hash string `json:"hash"`
	// Hint is the secret's first and last characters, for display.
	Hint      string    `json:"hint"`
	CreatedAt time.Time `json:"created_at"`
	// Admin marks a cluster admin key. The last one cannot be revoked.
	Admin bool `json:"admin"`
	// Role is empty for keys that predate roles. Those have all permissions.
	Role types.KeyRole `json:"role,omitempty"`
	// Permissions lists permissions beyond the role.
	Permissions []string `json:"may,omitempty"`
	// Ancestors is the chain of ancestor key IDs, ending with the creator. It is empty if root created the key on the host.
	Ancestors []string `json:"made_by,omitempty"`
	// User is the owner of a personal key. The key never has more permissions than that user.
	User types.UserRef `json:"user,omitzero"`
	// Session marks a login session.
	Session bool `json:"session,omitempty"`
	// SignedIn describes where a session was started. It is zero for sessions from earlier versions.
	SignedIn types.LoginInfo `json:"signed_in,omitzero"`
	// ExpiresAt is zero if the key never expires.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// LastUsedAt is stored in a separate record, and only Keys fills it in. It is zero if the key was never used.
	LastUsedAt time.Time `json:"-"`
}

// guard is written by every revocation of an admin key, so that two concurrent ones cannot remove the last two.
type guard struct {
	RevokedID string `json:"revoked_id"`
}

// UnmarshalJSON removes the prefix, such as "project:", with which releases before 0.7 store some hashes.
func (k *Key) UnmarshalJSON(text []byte) error {
	type plain Key
	err := json.Unmarshal(text, (*plain)(k))
	k.Hash = k.Hash[strings.IndexByte(k.Hash, ':')+1:]
	return err
}

const (
	adminGuard  = "admin-keys"
	maxKeyName  = 128
	keyIDBytes  = 8
	keyIDPrefix = "key"
)

// CreateKey stores a key and returns it. It fills in an empty ID and a zero CreatedAt. Errors: ErrInvalid without a hash or with a name
// over 128 bytes, ErrConflict if the ID is taken, ErrNotFound for its project.
func (kr *KeyRecords) CreateKey(ctx context.Context, k Key) (Key, error) {
	if err := completeKey(&k); err != nil {
		return Key{}, err
	}
	text, err := kr.keys.encode(k)
	if err != nil {
		return Key{}, err
	}
	when, then, err := kr.projectGuardOps(k.Project)
	if err != nil {
		return Key{}, err
	}
	ok, rev, err := commit(ctx, kr.client, append(when, absent(kr.keys.key(k.ID))), append(then, clientv3.OpPut(kr.keys.key(k.ID), text)))
	if err != nil {
		return Key{}, fmt.Errorf("create key %q: %w", k.ID, err)
	}
	if !ok {
		return Key{}, cmp.Or(kr.checkProject(ctx, k.Project), errdefs.Conflictf("key %q already exists", k.ID))
	}
	kr.cache.put(Record[Key]{Name: k.ID, Value: k, Revision: rev})
	return k, nil
}

// CreateFirstKey stores a key only if no key exists, and reports whether it did.
func (kr *KeyRecords) CreateFirstKey(ctx context.Context, k Key) (Key, bool, error) {
	if err := completeKey(&k); err != nil {
		return Key{}, false, err
	}
	text, err := kr.keys.encode(k)
	if err != nil {
		return Key{}, false, err
	}
	none := clientv3.Compare(clientv3.CreateRevision(kr.keys.prefix), "=", 0).WithPrefix()
	ok, rev, err := commit(ctx, kr.client, []clientv3.Cmp{none}, []clientv3.Op{clientv3.OpPut(kr.keys.key(k.ID), text)})
	if err != nil {
		return Key{}, false, fmt.Errorf("create first key: %w", err)
	}
	if !ok {
		return Key{}, false, nil
	}
	kr.cache.put(Record[Key]{Name: k.ID, Value: k, Revision: rev})
	return k, true, nil
}

func completeKey(k *Key) error {
	if k.Hash == "" {
		return errdefs.Invalidf("key %q has no hash", k.Name)
	}
	if len(k.Name) > maxKeyName {
		return errdefs.Invalidf("key name of %d bytes: the limit is %d", len(k.Name), maxKeyName)
	}
	if k.ID == "" {
		var raw [keyIDBytes]byte
		_, _ = rand.Read(raw[:]) // crypto/rand never returns an error
		k.ID = keyIDPrefix + hex.EncodeToString(raw[:])
	}
	if k.CreatedAt.IsZero() {
		k.CreatedAt = time.Now().UTC()
	}
	return checkName("key id", k.ID)
}

// Keys returns all keys, the oldest first.
func (kr *KeyRecords) Keys(ctx context.Context) ([]Key, error) {
	records, _, err := kr.keys.list(ctx)
	if err != nil {
		return nil, err
	}
	used, err := kr.lastUses(ctx)
	if err != nil {
		return nil, err
	}
	for i := range records {
		records[i].Value.LastUsedAt = used[records[i].Name]
	}
	return sortedByTime(records, func(k Key) time.Time { return k.CreatedAt }), nil
}

// KeyByHash returns the unexpired key with a hash, or ErrNotFound. It reads memory only, so it can run on every request.
func (kr *KeyRecords) KeyByHash(hash string) (Key, error) {
	if k, ok := kr.cache.lookup(hash); ok && (k.ExpiresAt.IsZero() || time.Now().Before(k.ExpiresAt)) {
		return k, nil
	}
	return Key{}, errdefs.NotFoundf("no such key")
}

// KeyByID returns a key or session, including an expired one. It reads memory only, and does not fill in LastUsedAt.
func (kr *KeyRecords) KeyByID(id string) (Key, bool) { return kr.cache.lookupID(id) }

// UserKeys returns the keys and sessions of a user in no particular order. Otherwise it is like KeyByID.
func (kr *KeyRecords) UserKeys(u types.UserRef) []Key { return kr.cache.lookupUser(u) }

// EndedByHash returns a key that has expired, or was revoked since the server started. It reads memory only.
func (kr *KeyRecords) EndedByHash(hash string) (EndedKey, bool) {
	k, there := kr.cache.lookup(hash)
	ended, revoked := kr.cache.lookupEnded(hash)
	switch {
	case there:
		return EndedKey{Key: k}, !k.ExpiresAt.IsZero() && time.Now().After(k.ExpiresAt)
	case revoked && !ended.ExpiresAt.IsZero() && ended.ExpiresAt.Before(ended.RevokedAt): // it had expired, and was only cleaned up
		return EndedKey{Key: ended.Key}, true
	case revoked:
		return ended, true
	}
	return EndedKey{}, false
}

// RevokeKey deletes a key. This server rejects it immediately.
// Errors: ErrNotFound, and ErrConflict for the last admin key.
func (kr *KeyRecords) RevokeKey(ctx context.Context, id string) error {
	for range maxRetries {
		rev, done, err := kr.tryRevoke(ctx, id)
		if err != nil {
			return err
		}
		if done {
			kr.cache.remove(id, rev)
			return nil
		}
	}
	return kr.keys.changed(id)
}

// tryRevoke makes one attempt. done is false after a concurrent change.
func (kr *KeyRecords) tryRevoke(ctx context.Context, id string) (rev int64, done bool, err error) {
	// Read the guard first. A revocation between the two reads changes it, and the write below then fails.
	guardRev, err := kr.revision(ctx, kr.guards.key(adminGuard))
	if err != nil {
		return 0, false, err
	}
	records, _, err := kr.keys.list(ctx)
	if err != nil {
		return 0, false, err
	}
	target, err := decideRevoke(records, id)
	if err != nil {
		return 0, false, err
	}
	when := []clientv3.Cmp{unchanged(kr.keys.key(id), target.Revision)}
	then := []clientv3.Op{clientv3.OpDelete(kr.keys.key(id)), clientv3.OpDelete(kr.keyUse.key(id))}
	if target.Value.Admin {
		text, err := kr.guards.encode(guard{RevokedID: id})
		if err != nil {
			return 0, false, err
		}
		when = append(when, unchanged(kr.guards.key(adminGuard), guardRev))
		then = append(then, clientv3.OpPut(kr.guards.key(adminGuard), text))
	}
	done, rev, err = commit(ctx, kr.client, when, then)
	if err != nil {
		return 0, false, fmt.Errorf("revoke key %q: %w", id, err)
	}
	return rev, done, nil
}

// decideRevoke returns the record to delete, or an error if it cannot be revoked.
func decideRevoke(records []Record[Key], id string) (Record[Key], error) {
	var target Record[Key]
	admins := 0
	for _, r := range records {
		if r.Value.Admin {
			admins++
		}
		if r.Name == id {
			target = r
		}
	}
	switch {
	case target.Name == "":
		return target, errdefs.NotFoundf("key %q does not exist", id)
	case target.Value.Admin && admins == 1:
		return target, errdefs.Conflictf("key %q is the last admin key: create another admin key before revoking it", id)
	}
	return target, nil
}

// loadKeys fills the cache, so that keys work before Run.
func (kr *KeyRecords) loadKeys(ctx context.Context) error {
	records, rev, err := kr.keys.list(ctx)
	if err != nil {
		return err
	}
	kr.cache.reset(records, rev)
	return nil
}
