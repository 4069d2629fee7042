// Package mirror serves the node's mirrors of Docker Hub to the Docker in its sandboxes. A sandbox reaches no mirror itself, and may pull only if
// it may reach Docker Hub.
//
// connections.mu guards the counts of open connections. No other lock is taken under it.
package mirror

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/node/egress/policy"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

const (
	// hub is the host from which Docker would pull without a mirror.
	hub = "registry-1.docker.io"
	// maxConnections limits those of one guest. Docker opens a few for each image that it is pulling.
	maxConnections = 64
	maxHeaderBytes = 16 << 10
	idleTimeout    = 10 * time.Second
)

// Policies returns the policy of the guest with an address. Without such a guest, the policy allows nothing.
type Policies func(guest netip.Addr) guestnet.Policy

// Serve passes the permitted requests on l to relay, until ctx is done.
func Serve(ctx context.Context, l net.Listener, policies Policies, relay http.Handler) error {
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if p := policies(guestOf(r.RemoteAddr)); !mayPull(&p) {
				w.Header().Set("Connection", "close")
				http.Error(w, "the sandbox's outbound rules do not allow "+hub, http.StatusForbidden)
				return
			}
			relay.ServeHTTP(w, r)
		}),
		ConnState:   (&connections{open: map[netip.Addr]int{}}).track,
		BaseContext: func(net.Listener) context.Context { return ctx },

		ReadHeaderTimeout: idleTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })() // Docker retries a download
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// mayPull reports whether a policy is certain to allow Docker Hub. A sandbox with an egress proxy must use that.
func mayPull(p *guestnet.Policy) bool {
	if p.Rules == nil {
		return p.AllowInternet
	}
	return !p.Rules.HasProxy() && (len(p.Rules.Deny) == 0 || policy.New(p.Rules).Name(hub).Allowed)
}

func guestOf(remote string) netip.Addr {
	at, _ := netip.ParseAddrPort(remote) // no guest has the zero address
	return at.Addr().Unmap()
}

// connections counts the open connections of each guest.
type connections struct {
	mu   sync.Mutex
	open map[netip.Addr]int
}

// track closes a new connection that exceeds the limit.
func (c *connections) track(conn net.Conn, state http.ConnState) {
	guest := guestOf(conn.RemoteAddr().String())
	c.mu.Lock()
	defer c.mu.Unlock()
	switch state {
	case http.StateNew:
		if c.open[guest]++; c.open[guest] > maxConnections {
			_ = conn.Close() // the server then reports StateClosed
		}
	case http.StateClosed:
		if c.open[guest]--; c.open[guest] == 0 {
			delete(c.open, guest)
		}
	case http.StateActive, http.StateIdle, http.StateHijacked:
	}
}
