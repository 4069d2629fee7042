package leader

import (
	"context"
	"errors"
	"net/http"
	"path"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// flushDelay is the time for a response to leave the process after its handler has returned.
const flushDelay = 100 * time.Millisecond

// Calls tracks the calls in flight that start, save or stop a guest. The zero value is ready to use.
type Calls struct {
	mu sync.Mutex
	// open has the calls by the channel that is closed when they return.
	open     map[chan struct{}]call
	draining bool
}

type call struct {
	admits   bool
	canceled <-chan struct{}
}

// admits reports whether an RPC can add a sandbox or a VM, or make one use capacity.
func admits(procedure string) bool {
	return slices.Contains([]string{"Create", "Resume", "Receive", "Arrive", "Return", "PutMachine"}, path.Base(procedure))
}

// interrupts reports whether an RPC freezes or stops a guest.
func interrupts(procedure string) bool {
	return slices.Contains([]string{"Pause", "Snapshot", "Rollback", "Depart", "Kill"}, path.Base(procedure))
}

var errStopping = errors.New("its daemon is stopping")

// Track returns a handler that tracks the calls of h.
func (c *Calls) Track(h http.Handler) http.Handler {
	rejections := connect.NewErrorWriter()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		end, open := c.begin(r)
		defer end()
		if !open || r.Context().Err() != nil { // AwaitAbandoned may have missed a canceled call
			_ = rejections.Write(w, r, connect.NewError(connect.CodeUnavailable, errStopping)) // the link may have closed
			return
		}
		h.ServeHTTP(w, r)
	})
}

// begin registers a call, and reports whether calls are still accepted.
func (c *Calls) begin(r *http.Request) (end func(), open bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.draining || !admits(r.URL.Path) && !interrupts(r.URL.Path) {
		return func() {}, !c.draining
	}
	if c.open == nil {
		c.open = make(map[chan struct{}]call)
	}
	returned := make(chan struct{})
	c.open[returned] = call{admits(r.URL.Path), r.Context().Done()}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.open, returned)
		close(returned)
	}, true
}

// AwaitAbandoned waits for the calls whose link has closed. A node calls it before it registers, so that its full report includes all
// that the previous leader has started.
func (c *Calls) AwaitAbandoned(ctx context.Context) error {
	_, err := c.await(ctx, func(one call) bool {
		select {
		case <-one.canceled:
			return one.admits
		default:
			return false
		}
	})
	return err
}

// Drain rejects all further calls, and waits for the tracked ones. The server repeats a rejected call after the restart.
func (c *Calls) Drain(ctx context.Context) {
	c.mu.Lock()
	c.draining = true
	c.mu.Unlock()
	if n, _ := c.await(ctx, func(call) bool { return true }); n > 0 { // the closing link cancels the rest
		retry.Wait(ctx, flushDelay)
	}
}

// await waits for the open calls that match, and returns their number.
func (c *Calls) await(ctx context.Context, match func(call) bool) (int, error) {
	var awaited []chan struct{}
	c.mu.Lock()
	for returned, one := range c.open {
		if match(one) {
			awaited = append(awaited, returned)
		}
	}
	c.mu.Unlock()
	for _, returned := range awaited {
		select {
		case <-returned:
		case <-ctx.Done():
			return len(awaited), ctx.Err()
		}
	}
	return len(awaited), nil
}
