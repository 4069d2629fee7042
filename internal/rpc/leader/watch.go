package leader

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

// Protocol is the ALPN name of a watch on a server's cluster port. The server sends its State as a line of JSON, first immediately and then
// after each change. The member sends nothing.
const Protocol = "cloister-leader/1"

// maxRetryDelay limits the delay between attempts to watch a server.
const maxRetryDelay = 2 * time.Second

// Watch watches every server of the cluster until ctx is done. It does nothing while the cluster has a single server. seeds returns the
// addresses to start with.
func (t *Tracker) Watch(ctx context.Context, conf func(types.Member) *tls.Config, seeds func() []string) {
	var watches sync.WaitGroup
	defer watches.Wait()
	stops := make(map[string]context.CancelFunc)
	for {
		state, changed := t.watch()
		wanted := state.Servers
		if state.Term.Revision == 0 { // a single server announces nothing
			wanted = nil
		} else if len(wanted) == 0 {
			wanted = seeds()
		}
		for address, stop := range stops {
			if !slices.Contains(wanted, address) {
				stop()
				delete(stops, address)
			}
		}
		for _, address := range wanted {
			if stops[address] == nil {
				own, stop := context.WithCancel(ctx)
				stops[address] = stop
				watches.Go(func() { t.watchServer(own, address, conf) })
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

func (t *Tracker) watchServer(ctx context.Context, address string, conf func(types.Member) *tls.Config) {
	for failures := 0; ; failures++ {
		if c, err := link.Dial(ctx, address, conf(types.Member{Role: types.RoleServer}), Protocol); err == nil && t.read(ctx, address, c) {
			failures = 0
		}
		if !retry.Wait(ctx, min(retry.After(failures), maxRetryDelay)) {
			return
		}
	}
}

// read applies a server's announcements until the connection closes, and reports whether there were any.
func (t *Tracker) read(ctx context.Context, address string, c *tls.Conn) (received bool) {
	t.setWatched(address, true)
	defer t.setWatched(address, false)
	defer func() { _ = c.NetConn().Close() }()
	defer context.AfterFunc(ctx, func() { _ = c.NetConn().Close() })()
	for lines := json.NewDecoder(c); ; received = true {
		var s State
		if lines.Decode(&s) != nil {
			return received
		}
		t.Observe(s)
	}
}

func (t *Tracker) setWatched(address string, connected bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.watched[address] = true; !connected {
		delete(t.watched, address)
	}
}

// Reachable returns the servers that Watch is connected to, sorted.
func (t *Tracker) Reachable() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Sorted(maps.Keys(t.watched))
}

// Announce serves one member's watch until the connection closes or ctx is done.
func (t *Tracker) Announce(ctx context.Context, c net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer func() { _ = c.Close() }()
	reading.Go(func() {
		defer cancel()
		_, _ = c.Read(make([]byte, 1)) // returns when the connection closes
	})
	for lines := json.NewEncoder(c); ; {
		state, changed := t.watch()
		if lines.Encode(state) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
