package transfer

import (
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/image/store"
)

// unseeded lists the downloads that found no related local image, oldest first. A later download waits for a related one and uses it as its
// seed. Otherwise a new node would receive and store a base once for each template that is requested concurrently.
type unseeded struct {
	mu      sync.Mutex
	pending []pendingImage
}

type pendingImage struct {
	record *store.Image
	done   chan struct{}
}

// add lists a download, and returns the end of the one that it should wait for, or nil. A download waits only once, and not for an image of
// more than twice its size, which would take longer than sharing the link.
func (u *unseeded) add(record *store.Image) (ahead <-chan struct{}) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, p := range u.pending {
		if p.record.Digest == record.Digest {
			return nil
		}
		if ahead == nil && p.record.Bytes/2 <= record.Bytes && record.IsRelated(p.record) {
			ahead = p.done
		}
	}
	u.pending = append(u.pending, pendingImage{record, make(chan struct{})})
	return ahead
}

// finish removes a download, if it is listed.
func (u *unseeded) finish(digest string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if i := slices.IndexFunc(u.pending, func(p pendingImage) bool { return p.record.Digest == digest }); i >= 0 {
		close(u.pending[i].done)
		u.pending = slices.Delete(u.pending, i, i+1)
	}
}
