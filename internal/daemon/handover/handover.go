// Package handover replaces a running daemon without failing its clients' calls.
//
// The old daemon starts a Successor, which inherits the listening sockets and the lock of the data directory. The old daemon then stops
// everything except its client connections. It serves those through the peer socket, which only the current daemon accepts on: it relays
// API requests (gate.go), and its proxy gets routes, verdicts and guest connections there (guests.go). A call on that socket waits in
// its backlog while no daemon runs.
//
// The messages between the processes are a contract between releases: only add to them. Daemon.mu and Listeners.mu are leaf locks.
package handover

import (
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// pollInterval is how often a finishing daemon repeats a call on the peer socket.
const pollInterval = 100 * time.Millisecond

// SocketPath returns the path of the peer socket.
func SocketPath(dataDir string) string { return filepath.Join(dataDir, "reload.sock") }

// Daemon is one daemon's part in handovers, first as the current daemon and then as a finishing one.
type Daemon struct {
	Listeners

	// Local has the daemon's own sandboxes. It is set before the first request, if the daemon has a proxy.
	Local Local

	socket string
	relay  http.Handler
	// handlers are those of Gate, by name.
	handlers map[string]http.Handler
	// closed is set once the gate admits no more requests. aborted is done when those in flight must end.
	closed  atomic.Bool
	aborted context.Context //nolint:containedctx // the lifetime of the gate
	abort   context.CancelFunc
	// reads and writes count the requests that the gate has admitted.
	reads, writes atomic.Int64
	// moved is done once the proxy uses the next daemon.
	moved context.Context //nolint:containedctx // the lifetime of Local
	move  context.CancelFunc

	mu        sync.Mutex
	finishing map[string]*report
}

// New returns the Daemon of a data directory.
func New(dataDir string) *Daemon {
	d := &Daemon{socket: SocketPath(dataDir), handlers: map[string]http.Handler{}, finishing: map[string]*report{}}
	d.open = map[string]net.Listener{}
	d.aborted, d.abort = context.WithCancel(context.Background())
	d.moved, d.move = context.WithCancel(context.Background())
	d.relay = d.newRelay()
	return d
}

// ServeHTTP serves the peer socket. Its caller must admit only root.
func (d *Daemon) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get(relayHeader) != "" {
		d.serveRelayed(w, r)
	} else {
		d.serveCall(w, r)
	}
}

// errNoDaemon means that the daemon has stopped or crashed.
var errNoDaemon = errors.New("the daemon has stopped")

// dial connects to the current daemon, or to the next one. Errors: ErrUnavailable.
func (d *Daemon) dial(ctx context.Context) (net.Conn, error) {
	for {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", d.socket)
		switch {
		case err == nil:
			return conn, nil
		case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ENOENT):
			return nil, errors.Join(errdefs.ErrUnavailable, errNoDaemon)
		case !errors.Is(err, syscall.EAGAIN) || !retry.Wait(ctx, pollInterval): // EAGAIN means a full backlog
			return nil, errdefs.Unavailablef("connect to the reloaded daemon: %v", err)
		}
	}
}
