package proxy

import (
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// dedicatedGrace is how long the connections of a sandbox outlive it. The SDKs check its health as soon as a stream ends, and that request
// must not race with the close.
const dedicatedGrace = 2 * time.Second

// dedicatedConns tracks the connections whose TLS server name selects a sandbox, and closes them after it has ended. The Python SDK would
// retain each for five minutes, so a process that uses one sandbox a second would run out of file descriptors.
type dedicatedConns struct {
	grace time.Duration

	mu   sync.Mutex
	byID map[types.SandboxID]map[*clientConn]struct{}
}

func (d *dedicatedConns) add(c *clientConn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byID[c.sandbox] == nil {
		d.byID[c.sandbox] = map[*clientConn]struct{}{}
	}
	d.byID[c.sandbox][c] = struct{}{}
}

func (d *dedicatedConns) remove(c *clientConn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if delete(d.byID[c.sandbox], c); len(d.byID[c.sandbox]) == 0 {
		delete(d.byID, c.sandbox)
	}
}

// ended closes the connections of a sandbox that are idle after the grace period.
func (d *dedicatedConns) ended(id types.SandboxID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.byID[id]) == 0 {
		return
	}
	time.AfterFunc(d.grace, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		for c := range d.byID[id] {
			if c.state.CompareAndSwap(clientIdle, clientClosing) {
				_ = c.conn.SetDeadline(time.Unix(1, 0)) // its own goroutine closes it
			}
		}
	})
}

// outlivesSandbox reports whether a failure shows that the sandbox of a dedicated connection no longer exists.
func (c *clientConn) outlivesSandbox(fail *failure) bool {
	return c.sandbox != "" && fail.id == c.sandbox && (fail.cause == causeNotFound || fail.cause == causeEnded)
}
