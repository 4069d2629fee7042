package store

import (
	"context"
	"maps"
	"slices"
	"sync"
)

// catalog has the records of the stored images, so that a build does not read them all. A record is replaced, never modified.
type catalog struct {
	load sync.Once

	mu     sync.Mutex
	images map[string]*Image
	// damages counts the records that were put as damaged, unless the previous one was too.
	damages int
}

func (c *catalog) put(img Image) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.images == nil {
		c.images = map[string]*Image{}
	}
	if old := c.images[img.Digest]; img.Damaged && (old == nil || !old.Damaged) {
		c.damages++
	}
	c.images[img.Digest] = &img
}

func (c *catalog) remove(digest string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.images, digest)
}

func (c *catalog) get(digest string) *Image {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.images[digest]
}

func (s *Store) loadCatalog(ctx context.Context) {
	s.catalog.load.Do(func() {
		s.recordMu.Lock()
		defer s.recordMu.Unlock()
		all, _ := s.List(ctx) // Recover reports an unreadable directory
		for _, img := range all {
			s.catalog.put(img)
		}
	})
}

// Records returns the stored images in no order. The caller must not modify them. Precondition: recordMu is not held.
func (s *Store) Records(ctx context.Context) []*Image {
	s.loadCatalog(ctx)
	s.catalog.mu.Lock()
	defer s.catalog.mu.Unlock()
	return slices.Collect(maps.Values(s.catalog.images))
}

// Damages counts the damaged images since New, including those that were replaced or removed. Precondition: recordMu is not held.
func (s *Store) Damages(ctx context.Context) int {
	s.loadCatalog(ctx)
	s.catalog.mu.Lock()
	defer s.catalog.mu.Unlock()
	return s.catalog.damages
}
