package volume

import (
	"context"
	"io"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// gates delay the file API's writes to volumes. The zero value is ready for use.
type gates struct {
	mu  sync.Mutex
	all map[types.VolumeID]*gate
}

// gate admits either writers or holders, any number of each. A waiting holder already stops new writers.
type gate struct {
	writers, holders int
	changed          chan struct{}
}

// update calls try until it reports true, each time that a volume's gate has changed.
func (gs *gates) update(ctx context.Context, id types.VolumeID, try func(*gate) bool) error {
	for {
		changed := gs.attempt(id, try)
		if changed == nil {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// attempt calls try once. If that reports false, it returns a channel that the next change closes.
func (gs *gates) attempt(id types.VolumeID, try func(*gate) bool) <-chan struct{} {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if gs.all == nil {
		gs.all = map[types.VolumeID]*gate{}
	}
	g := gs.all[id]
	if g == nil {
		g = &gate{changed: make(chan struct{})}
		gs.all[id] = g
	}
	if !try(g) {
		return g.changed
	}
	close(g.changed)
	if g.changed = make(chan struct{}); g.writers+g.holders == 0 {
		delete(gs.all, id)
	}
	return nil
}

// HoldWrites delays this node's file API writes to a volume until release is called. It waits for those in flight until ctx is done.
func (k *Manager) HoldWrites(ctx context.Context, id types.VolumeID) (release func()) {
	k.gates.attempt(id, func(g *gate) bool { g.holders++; return true })
	_ = k.gates.update(ctx, id, func(g *gate) bool { return g.writers == 0 }) // the caller knows its context
	return func() { k.gates.attempt(id, func(g *gate) bool { g.holders--; return true }) }
}

// gatedBody is the body of a request that writes. The request is outside the gate while it waits for its client.
type gatedBody struct {
	io.ReadCloser

	gates *gates
	id    types.VolumeID
}

// enter also waits if the client has left, because deleting a partial upload is a write too.
func (b *gatedBody) enter() {
	_ = b.gates.update(context.Background(), b.id, func(g *gate) bool {
		if g.holders == 0 {
			g.writers++
		}
		return g.holders == 0
	})
}

func (b *gatedBody) leave() { b.gates.attempt(b.id, func(g *gate) bool { g.writers--; return true }) }

func (b *gatedBody) Read(p []byte) (int, error) {
	b.leave()
	defer b.enter()
	return b.ReadCloser.Read(p)
}
