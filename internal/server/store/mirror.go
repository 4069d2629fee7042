package store

import (
	"maps"
	"slices"
	"sync"
)

// mirror caches all records of a kind for per-request reads. Local writes update it immediately, and the watch delivers them again later.
// The higher revision wins. Callers must not modify the maps or slices of a returned value.
type mirror[T any] struct {
	mu      sync.RWMutex
	records map[string]Record[T]
	// gone has the revision of each local deletion that the watch has not delivered yet, so that an older put cannot restore the record.
	gone map[string]int64
}

func newMirror[T any]() *mirror[T] {
	return &mirror[T]{records: make(map[string]Record[T]), gone: make(map[string]int64)}
}

func (m *mirror[T]) watcher() Watcher[T] {
	return Watcher[T]{Reset: m.reset, Put: m.put, Delete: m.watchRemove}
}

func (m *mirror[T]) get(name string) (T, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r, ok := m.records[name]
	return r.Value, ok
}

// find returns a record for which want returns true.
func (m *mirror[T]) find(want func(*T) bool) (T, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, r := range m.records {
		if want(&r.Value) {
			return r.Value, true
		}
	}
	var none T
	return none, false
}

// all returns every record, in order of name.
func (m *mirror[T]) all() []Record[T] {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var out []Record[T]
	for _, name := range slices.Sorted(maps.Keys(m.records)) {
		out = append(out, m.records[name])
	}
	return out
}

// reset replaces everything up to revision.
func (m *mirror[T]) reset(records []Record[T], revision int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.records, func(_ string, r Record[T]) bool { return r.Revision <= revision })
	for _, r := range records {
		m.apply(r)
	}
	maps.DeleteFunc(m.gone, func(_ string, at int64) bool { return at <= revision })
}

func (m *mirror[T]) put(r Record[T]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.apply(r)
}

// apply stores r unless the cache has a newer revision. It requires mu.
func (m *mirror[T]) apply(r Record[T]) {
	if r.Revision > m.gone[r.Name] && r.Revision >= m.records[r.Name].Revision {
		m.records[r.Name] = r
	}
}

// remove applies a deletion made by this server.
func (m *mirror[T]) remove(name string, revision int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.gone[name] = max(m.gone[name], revision)
	m.drop(name, revision)
}

// watchRemove applies a deletion that the watch reports.
func (m *mirror[T]) watchRemove(name string, revision int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gone[name] <= revision {
		delete(m.gone, name)
	}
	m.drop(name, revision)
}

// drop removes a record unless it was written after revision. It requires mu.
func (m *mirror[T]) drop(name string, revision int64) {
	if r, ok := m.records[name]; ok && r.Revision < revision {
		delete(m.records, name)
	}
}
