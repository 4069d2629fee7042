// Package documents stores typed records of one kind as the store's encrypted documents, and caches all of them.
//
// The leader is the only writer, so the cache needs no watch. A Collection's mutex guards only the cache, and is never held during I/O.
package documents

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Collection has the records of one kind by name. They are stored as JSON, except that a []byte is stored as it is, and a time.Time as
// RFC 3339 text. Callers must not modify the maps or slices of a record.
//
// The zero value has records only in memory, as on a node. A Collection is safe for concurrent use after Load.
type Collection[K ~string, T any] struct {
	kind   string
	stored *store.Documents
	// writing is held for a name during a write, so that the cache applies writes in the store's order.
	writing keylock.Set[string]

	mu      sync.RWMutex
	records map[K]T
}

// Load reads the records of a kind, and stores all further changes. It does nothing if st is nil.
func (c *Collection[K, T]) Load(ctx context.Context, st *store.Store, kind string) error {
	if st == nil {
		return nil
	}
	c.kind, c.stored = kind, new(st.Documents(kind))
	c.writing.Busy = func(name string) error {
		return errdefs.Unavailablef("timed out waiting for another write of %s/%s", kind, name)
	}
	all, err := c.stored.List(ctx)
	if err != nil {
		return fmt.Errorf("read %s: %w", kind, err)
	}
	c.records = make(map[K]T, len(all))
	for name, content := range all {
		var record T
		if err := decode(content, &record); err != nil {
			return fmt.Errorf("decode %s/%s: %w", kind, name, err)
		}
		c.records[K(name)] = record
	}
	return nil
}

// IsPersistent reports whether the collection has a store.
func (c *Collection[K, T]) IsPersistent() bool { return c.stored != nil }

// Get returns a record, or the zero value and false.
func (c *Collection[K, T]) Get(name K) (T, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	record, ok := c.records[name]
	return record, ok
}

// All returns a new map with all records.
func (c *Collection[K, T]) All() map[K]T {
	c.mu.RLock()
	defer c.mu.RUnlock()
	all := make(map[K]T, len(c.records))
	maps.Copy(all, c.records)
	return all
}

// Select returns the records for which want returns true, in no order. want must not use the collection.
func (c *Collection[K, T]) Select(want func(T) bool) (records []T) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, record := range c.records {
		if want(record) {
			records = append(records, record)
		}
	}
	return records
}

// Put creates or replaces a record. After an error the cache is unchanged, although the store may have the record: see store.ErrUnconfirmed.
func (c *Collection[K, T]) Put(ctx context.Context, name K, record T) error {
	content, err := encode(record)
	if err != nil {
		return fmt.Errorf("encode %s/%s: %w", c.kind, name, err)
	}
	return c.write(ctx, name, func() error { return c.stored.Put(ctx, string(name), content) }, func() { c.records[name] = record })
}

// DeleteRecord deletes a record. A missing one is not an error. TestNoCollectorBypassesTheGate finds its callers by this name.
func (c *Collection[K, T]) DeleteRecord(ctx context.Context, name K) error {
	return c.write(ctx, name, func() error { return c.stored.Delete(ctx, string(name)) }, func() { delete(c.records, name) })
}

// Replace replaces all records of a collection that is not persistent.
func (c *Collection[K, T]) Replace(all map[K]T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.records = maps.Clone(all)
}

func (c *Collection[K, T]) write(ctx context.Context, name K, toStore func() error, toCache func()) error {
	if c.IsPersistent() {
		release, err := c.writing.Acquire(ctx, string(name))
		if err != nil {
			return err
		}
		defer release()
		if err := toStore(); err != nil {
			return err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil {
		c.records = make(map[K]T)
	}
	toCache()
	return nil
}

func encode(record any) ([]byte, error) {
	switch r := record.(type) {
	case []byte:
		return r, nil
	case time.Time:
		return r.MarshalText()
	}
	return json.Marshal(record)
}

func decode(content []byte, record any) error {
	switch r := record.(type) {
	case *[]byte:
		*r = content
		return nil
	case *time.Time:
		return r.UnmarshalText(content)
	}
	return json.Unmarshal(content, record)
}
