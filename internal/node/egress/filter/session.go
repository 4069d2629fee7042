package filter

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

// maxLoggedName limits a name in the log. A guest can send much longer ones.
const maxLoggedName = 255

// session is one HTTP or TLS connection of a guest.
type session struct {
	sandbox  *sandbox
	guest    *net.TCPConn
	protocol string
	port     uint16
	// sent and received count the bytes of the upstream connections.
	sent, received atomic.Int64
	// done is closed when the session ends.
	done    chan struct{}
	endOnce sync.Once

	// target and upstream are guarded by sandbox.mu, so that a change of the rules either precedes a decision or sees it.
	target   target
	upstream *net.TCPConn
}

// target is the host that a session was allowed to reach. Its address is set once it is connected.
type target struct {
	name, rule string
	address    netip.Addr
}

// authorize decides on the name that the guest has sent, and returns its canonical form. It logs a denial.
func (s *session) authorize(text string) (name string, ok bool) {
	name, valid := types.ParseHostName(text)
	sb := s.sandbox
	sb.mu.Lock()
	d := sb.rules.Name(text)
	if d.Allowed && s.target.name != name {
		s.target = target{name: name, rule: d.Rule}
	}
	sb.mu.Unlock()
	switch {
	case d.Allowed:
	case valid:
		s.deny(name, d, "")
	default:
		s.deny(text, d, "no valid host name")
	}
	return name, d.Allowed
}

// deny logs a denial, with the address that the guest has dialed.
func (s *session) deny(name string, d policy.Decision, reason string) {
	s.sandbox.log.Append(types.EgressEntry{
		Protocol: s.protocol, Name: name[:min(len(name), maxLoggedName)], Address: originalDestination(s.guest), Port: s.port,
		Verdict: types.EgressDenied, Rule: d.Rule, Reason: reason,
	})
}

// context returns a context that is canceled when the session ends.
func (s *session) context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	go func() {
		select {
		case <-s.done:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// attach makes c the session's upstream connection. It reports false if the session has ended or has moved on to another name.
func (s *session) attach(c *net.TCPConn, name string) bool {
	sb := s.sandbox
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if _, open := sb.sessions[s]; !open || s.target.name != name {
		return false
	}
	s.upstream, s.target.address = c, addrPortOf(c.RemoteAddr()).Addr()
	return true
}

// entry returns a log entry for the allowed target.
func (s *session) entry() types.EgressEntry {
	s.sandbox.mu.Lock()
	defer s.sandbox.mu.Unlock()
	t := s.target
	return types.EgressEntry{Protocol: s.protocol, Name: t.name, Address: t.address, Port: s.port, Verdict: types.EgressAllowed, Rule: t.rule}
}

// close ends the session in an orderly way.
func (s *session) close() { s.end("", func(c *net.TCPConn) { _ = c.Close() }) }

// abort resets both connections. reason goes into the log, and may be empty.
func (s *session) abort(reason string) { s.end(reason, reset) }

func (s *session) end(reason string, closeConn func(*net.TCPConn)) {
	s.endOnce.Do(func() {
		sb := s.sandbox
		sb.mu.Lock()
		delete(sb.sessions, s)
		upstream := s.upstream
		sb.mu.Unlock()
		closeConn(s.guest)
		close(s.done)
		if upstream == nil {
			return
		}
		closeConn(upstream)
		e := s.entry()
		e.Closed, e.SentBytes, e.ReceivedBytes, e.Reason = true, s.sent.Load(), s.received.Load(), reason
		sb.log.Append(e)
	})
}

// originalDestination returns the address that the guest has dialed, or the zero value if the kernel no longer knows it.
func originalDestination(c *net.TCPConn) (a netip.Addr) {
	raw, err := c.SyscallConn()
	if err != nil {
		return a
	}
	_ = raw.Control(func(fd uintptr) { // the connection may be closed
		// The result is a sockaddr_in. This function is the one whose buffer fits it.
		if got, err := unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST); err == nil {
			a = netip.AddrFrom4([4]byte(got.Multiaddr[4:8]))
		}
	})
	return a
}
