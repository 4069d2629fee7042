package builder

import "sync"

// Holds counts references to images and layers, so that they are not deleted while in use. The zero value is ready to use. It is safe for
// concurrent use.
type Holds struct {
	mu    sync.Mutex
	count map[string]int
	// excluded has the digests that are being deleted. Each channel is closed afterwards.
	excluded map[string]chan struct{}
}

// Exclude blocks Hold for a digest until done is called. ok is false if the digest is pinned or already excluded.
func (h *Holds) Exclude(digest string) (done func(), ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.count[digest] > 0 || h.excluded[digest] != nil {
		return nil, false
	}
	if h.excluded == nil {
		h.excluded = map[string]chan struct{}{}
	}
	h.excluded[digest] = make(chan struct{})
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		close(h.excluded[digest])
		delete(h.excluded, digest)
	}, true
}

// Hold pins a digest until a matching Release. It waits for a deletion in progress, so check afterwards that the data exists.
func (h *Holds) Hold(digest string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for wait := h.excluded[digest]; wait != nil; wait = h.excluded[digest] {
		h.mu.Unlock()
		<-wait
		h.mu.Lock()
	}
	if h.count == nil {
		h.count = map[string]int{}
	}
	h.count[digest]++
}

// Release undoes one Hold.
func (h *Holds) Release(digest string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.count[digest]--; h.count[digest] <= 0 {
		delete(h.count, digest)
	}
}

// Held reports whether a digest is pinned.
func (h *Holds) Held(digest string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.count[digest] > 0
}

// all returns the pinned digests.
func (h *Holds) all() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := make([]string, 0, len(h.count))
	for digest := range h.count {
		out = append(out, digest)
	}
	return out
}
