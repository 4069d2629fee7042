package failover

import (
	"context"
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// A request that waits for room at the leader can outlast the server that has forwarded it. A stopping server therefore waits for such
// requests if it has the time, and otherwise tells their clients to repeat them.

// beginClientWrite counts a write from a client of this server, until the returned function is called.
func (e *Elector) beginClientWrite() (end func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.count(e.clientWrites)
}

// count increments a number of requests that a shutdown waits for, until the returned function is called. It requires mu.
func (e *Elector) count(inFlight *int) (end func()) {
	*inFlight++
	return func() {
		e.mu.Lock()
		*inFlight--
		awaited := e.retiring
		e.mu.Unlock()
		if awaited {
			e.update(func() {})
		}
	}
}

// AwaitClients waits for the clients' writes that are in flight, but not for later ones. Preconditions: Retire has been called.
func (e *Elector) AwaitClients(ctx context.Context) {
	e.mu.Lock()
	inFlight := e.clientWrites
	e.clientWrites = new(int)
	e.mu.Unlock()
	e.await(ctx, func() bool { return *inFlight == 0 })
}

// DismissClients cancels the forwarded writes that their clients can repeat at another server, including later ones.
func (e *Elector) DismissClients() { e.dismiss() }

// isDismissible includes the SDKs' creates, because the leader undoes a canceled one.
func isDismissible(r *http.Request) bool { return isSDKCreate(r) || !isRead(r) && httpio.Repeatable(r) }

func errDismissed() error {
	return errdefs.Unavailablef("this server is stopping; repeat the request at another one")
}
