package failover

import (
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// A write can wait for a long time in the socket of a frozen server, or in its handler during an election. If its client has given up and
// sent newer writes meanwhile, it must not be applied after them.
const (
	// frozenAfter is the gap between two rounds of followRaft that shows that the process was frozen.
	frozenAfter = time.Second
	// wakeDelay is how long a process that was frozen delays writes, so that it first reads the cancellations that follow them. HTTP/2
	// cancels a request without closing the connection.
	wakeDelay = 250 * time.Millisecond
)

// markAwake records that the process runs. It requires mu.
func (e *Elector) markAwake() {
	now := time.Now()
	if now.Sub(e.awakeAt) > frozenAfter {
		e.wokeAt = now
	}
	e.awakeAt = now
}

// delayAfterFreeze blocks a write until wakeDelay after the process has woken.
func (e *Elector) delayAfterFreeze(r *http.Request) {
	e.mu.Lock()
	e.markAwake()
	left := time.Until(e.wokeAt.Add(wakeDelay))
	e.mu.Unlock()
	if left > 0 {
		retry.Wait(r.Context(), left)
	}
}

// markFailover records that a term has replaced a leader that did not step down. It requires mu.
func (e *Elector) markFailover(next types.Term) {
	if next.Compare(e.failedOver) > 0 {
		e.failedOver = next
	}
}

// checkWanted returns ErrUnavailable if the client of a write, or the standby that forwarded it, no longer waits for it. A standby cancels
// its requests at a failover, and the term proves that even if the end of its connection has not arrived.
func (e *Elector) checkWanted(r *http.Request, from origin) error {
	e.mu.Lock()
	failedOver := e.failedOver
	e.mu.Unlock()
	switch {
	case r.Context().Err() != nil, socket.HungUp(r.Context()):
		return errdefs.Unavailablef("the request was not applied, because its client has closed the connection")
	case from.term != types.Term{} && from.term.Compare(failedOver) < 0:
		return errdefs.Unavailablef("the request was not applied, because it was sent to an earlier leader; retry it")
	}
	return nil
}
