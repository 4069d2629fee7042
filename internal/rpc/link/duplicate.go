package link

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// ErrDuplicate means that another host with the same identity is connected, as after a VM was cloned.
var ErrDuplicate = errors.New("two hosts have the same identity")

// pingTimeout is how long an existing link may take to prove that it is alive. It is shorter than handshakeTimeout, for which the
// new connection waits.
const pingTimeout = 3 * time.Second

// copyHold is how long a host that was rejected as a copy stays rejected while the original is disconnected, as during its restart.
const copyHold = 5 * time.Minute

// returnHold is how long after its start a hub reserves an identity for the address that last used it. It exceeds lastRetry.
const returnHold = 8 * time.Second

// Origin is what outlasts a hub of its knowledge about one member. Either address may be zero.
type Origin struct {
	// Host is the address of the member's last link, and Copy that of the last host that was rejected in its favor.
	Host, Copy netip.Addr
}

// origins stores each member's Origin. A failure only weakens the checks after a restart, so it is not reported.
type origins interface {
	Origin(ctx context.Context, m types.Member) Origin
	SetOrigin(ctx context.Context, m types.Member, o Origin)
}

// claim is a member's identity as a host at one address presents it.
type claim struct {
	member types.Member
	from   netip.Addr
}

// rejection is the last time that a claim lost against the host at original.
type rejection struct {
	original netip.Addr
	at       time.Time
}

// rejectDuplicate rejects p if the member's existing link still responds. A member that restarted or lost its connection has closed
// that link, or cannot be reached over it. Errors: ErrDuplicate, and ErrUnavailable while the identity is reserved for another address.
func (h *Hub) rejectDuplicate(ctx context.Context, p *peer) error {
	c := claim{p.Member, p.Remote.Addr()}
	h.mu.Lock()
	maps.DeleteFunc(h.rejected, func(_ claim, r rejection) bool { return time.Since(r.at) > copyHold })
	old := h.peers[p.Member]
	last, known := h.rejected[c]
	h.mu.Unlock()
	switch {
	case old != nil && old.Dialed == "" && old.responds(ctx):
		last = rejection{old.Remote.Addr(), time.Now()}
		h.mu.Lock()
		h.rejected[c] = last
		h.mu.Unlock()
		if !known && h.cfg.OnDuplicate != nil {
			h.cfg.OnDuplicate(old.Peer, c.from)
		}
		if !known && h.cfg.Origins != nil {
			h.cfg.Origins.SetOrigin(ctx, p.Member, Origin{Host: last.original, Copy: c.from})
		}
	case !known || last.original == c.from: // behind one NAT, the address does not tell the hosts apart
		return h.checkOrigin(ctx, c)
	}
	return duplicateError(c, last.original)
}

// checkOrigin keeps a copy from connecting before the original after a restart or a failover. It records the address of a claim that it
// accepts.
func (h *Hub) checkOrigin(ctx context.Context, c claim) error {
	if h.cfg.Origins == nil {
		return nil
	}
	h.mu.Lock()
	age := time.Since(h.started)
	h.mu.Unlock()
	switch o := h.cfg.Origins.Origin(ctx, c.member); {
	case o.Host == c.from:
		return nil
	case o.Copy == c.from && age < copyHold:
		return duplicateError(c, o.Host)
	case o.Host.IsValid() && age < returnHold:
		return errdefs.Unavailablef("the server has just started, and waits %s for %s to reconnect from its previous address %s", returnHold, c.member, o.Host)
	}
	h.cfg.Origins.SetOrigin(ctx, c.member, Origin{Host: c.from})
	return nil
}

func duplicateError(c claim, original netip.Addr) error {
	return fmt.Errorf("%w: %s is connected from %s, and this host at %s is a copy of it; run `cloister leave` on the copy, then join it with a new token",
		ErrDuplicate, c.member, original, c.from)
}

// responds reports whether the other end responds to a ping in time.
func (p *pair) responds(ctx context.Context) bool {
	control, _ := p.get(RPC)
	if control == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	result := make(chan error, 1)
	go func() { // returns within the session's write timeout
		_, err := control.yamux.Ping()
		result <- err
	}()
	select {
	case err := <-result:
		return err == nil
	case <-ctx.Done():
		return false
	}
}
