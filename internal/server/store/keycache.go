package store

import (
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// keyCache indexes all keys by hash. Local writes update it immediately, and the watch delivers them again later. The higher revision wins.
type keyCache struct {
	mu     sync.RWMutex
	byHash map[string]Record[Key]
	hashes map[string]string // by id
	// byUser has the hashes of each user's keys.
	byUser map[types.UserRef]map[string]struct{}
	// gone has the revision of each local deletion that the watch has not delivered yet, so that an older put cannot restore the key.
	gone map[string]int64
	// ended has the keys that were revoked since the server started, by hash, to explain why they are rejected.
	ended map[string]EndedKey
}

// EndedKey is a revoked or expired key. RevokedAt is zero if it expired.
type EndedKey struct {
	Key
	RevokedAt time.Time
}

// maxEnded limits the revoked keys in the cache.
const maxEnded = 10_000

func newKeyCache() *keyCache {
	return &keyCache{
		byHash: map[string]Record[Key]{}, hashes: map[string]string{}, byUser: map[types.UserRef]map[string]struct{}{},
		gone: map[string]int64{}, ended: map[string]EndedKey{},
	}
}

func (c *keyCache) watcher() Watcher[Key] {
	return Watcher[Key]{Reset: c.reset, Put: c.put, Delete: c.watchRemove}
}

func (c *keyCache) lookup(hash string) (Key, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	r, ok := c.byHash[hash]
	return r.Value, ok
}

func (c *keyCache) lookupID(id string) (Key, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	hash, ok := c.hashes[id]
	return c.byHash[hash].Value, ok
}

func (c *keyCache) lookupUser(u types.UserRef) []Key {
	c.mu.RLock()
	defer c.mu.RUnlock()
	var out []Key
	for hash := range c.byUser[u] {
		out = append(out, c.byHash[hash].Value)
	}
	return out
}

// reset replaces everything up to revision.
func (c *keyCache) reset(records []Record[Key], revision int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, hash := range c.hashes {
		if c.byHash[hash].Revision <= revision {
			c.drop(id)
		}
	}
	for _, r := range records {
		c.apply(r)
	}
	for id, rev := range c.gone {
		if rev <= revision {
			delete(c.gone, id)
		}
	}
}

func (c *keyCache) put(r Record[Key]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.apply(r)
}

// remove applies a deletion made by this server.
func (c *keyCache) remove(id string, revision int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gone[id] = revision
	c.end(id)
}

// watchRemove applies a deletion that the watch reports.
func (c *keyCache) watchRemove(id string, revision int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.gone[id] <= revision {
		delete(c.gone, id)
	}
	if hash, ok := c.hashes[id]; ok && c.byHash[hash].Revision < revision {
		c.end(id)
	}
}

// end moves a key to the revoked set. It requires mu.
func (c *keyCache) end(id string) {
	hash, there := c.hashes[id]
	if !there {
		return
	}
	for old := range c.ended {
		if len(c.ended) < maxEnded {
			break
		}
		delete(c.ended, old)
	}
	c.ended[hash] = EndedKey{Key: c.byHash[hash].Value, RevokedAt: time.Now().UTC()}
	c.drop(id)
}

// lookupEnded returns a key that was revoked.
func (c *keyCache) lookupEnded(hash string) (EndedKey, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	k, ok := c.ended[hash]
	return k, ok
}

// apply stores r unless the cache has a newer revision. It requires mu.
func (c *keyCache) apply(r Record[Key]) {
	if r.Revision < c.gone[r.Name] {
		return
	}
	if hash, ok := c.hashes[r.Name]; ok {
		if c.byHash[hash].Revision > r.Revision {
			return
		}
		c.drop(r.Name)
	}
	c.byHash[r.Value.Hash] = r
	c.hashes[r.Name] = r.Value.Hash
	if c.byUser[r.Value.User] == nil {
		c.byUser[r.Value.User] = make(map[string]struct{})
	}
	c.byUser[r.Value.User][r.Value.Hash] = struct{}{}
}

// drop removes a key. It requires mu.
func (c *keyCache) drop(id string) {
	if hash, ok := c.hashes[id]; ok {
		user := c.byHash[hash].Value.User
		if delete(c.byUser[user], hash); len(c.byUser[user]) == 0 {
			delete(c.byUser, user)
		}
		delete(c.byHash, hash)
		delete(c.hashes, id)
	}
}
