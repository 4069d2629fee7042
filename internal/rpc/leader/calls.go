package leader

import (
	"context"
	"net/http"
	"path"
	"slices"
	"sync"
)

// Calls tracks the calls in flight that can add a sandbox or a VM to a node. The zero value is ready to use.
type Calls struct {
	mu sync.Mutex
	// open maps the channel that is closed when a call returns to the call's Done channel.
	open map[chan struct{}]<-chan struct{}
}

// admits reports whether an RPC can add a sandbox or a VM, or make one use capacity.
func admits(procedure string) bool {
	return slices.Contains([]string{"Create", "Resume", "Receive", "Arrive", "Return", "PutMachine"}, path.Base(procedure))
}

// Track returns a handler that tracks the calls of h.
func (c *Calls) Track(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if admits(r.URL.Path) {
			returned := make(chan struct{})
			c.mu.Lock()
			if c.open == nil {
				c.open = make(map[chan struct{}]<-chan struct{})
			}
			c.open[returned] = r.Context().Done()
			c.mu.Unlock()
			defer func() {
				c.mu.Lock()
				defer c.mu.Unlock()
				delete(c.open, returned)
				close(returned)
			}()
		}
		if r.Context().Err() == nil { // otherwise AwaitAbandoned may have missed it
			h.ServeHTTP(w, r)
		}
	})
}

// AwaitAbandoned waits for the calls whose link has closed. A node calls it before it registers, so that its full report includes all
// that the previous leader has started.
func (c *Calls) AwaitAbandoned(ctx context.Context) error {
	var abandoned []chan struct{}
	c.mu.Lock()
	for returned, canceled := range c.open {
		select {
		case <-canceled:
			abandoned = append(abandoned, returned)
		default:
		}
	}
	c.mu.Unlock()
	for _, returned := range abandoned {
		select {
		case <-returned:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
