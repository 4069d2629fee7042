package filter

import (
	"context"
	"encoding/binary"
	"fmt"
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

// The ports on which names count.
const (
	httpPort = 80
	tlsPort  = 443
)

// session is one TCP connection of a guest.
type session struct {
	sandbox *sandbox
	guest   *net.TCPConn
	// dialed is the destination that the guest has dialed.
	dialed netip.AddrPort
	// sent and received count the bytes of the upstream connections.
	sent, received atomic.Int64
	// requests counts the decrypted requests in flight.
	requests atomic.Int64
	// afterEnd is context.AfterFunc for the end of the session, which markEnded announces.
	afterEnd  func(func()) (stop func() bool)
	markEnded func()
	endOnce   sync.Once

	// target and upstream are guarded by sandbox.mu, so that a change of the rules either precedes a decision or sees it.
	target   target
	upstream *net.TCPConn
}

// target is the host that a session was allowed to reach. Its address is set once it is connected.
type target struct {
	name, rule string
	address    netip.Addr
	// byAddress means that the rules allowed the dialed address. The name is then only the guest's claim, and may be empty.
	byAddress bool
	decrypted bool
	// proxy is the one that the upstream connection uses.
	proxy types.EgressProxy
}

func newSession(sb *sandbox, conn *net.TCPConn) *session {
	ended, markEnded := context.WithCancel(context.Background())
	afterEnd := func(f func()) func() bool { return context.AfterFunc(ended, f) }
	return &session{sandbox: sb, guest: conn, dialed: originalDestination(conn), afterEnd: afterEnd, markEnded: markEnded}
}

// protocol returns the session's protocol for the log.
func (s *session) protocol() string {
	switch s.dialed.Port() {
	case httpPort:
		return "http"
	case tlsPort:
		return "tls"
	}
	return "tcp"
}

// survives reports whether the session may continue under new rules. The caller holds sandbox.mu.
func (s *session) survives(rules *policy.Policy) bool {
	t := &s.target
	switch {
	case t.name == "" && !t.byAddress: // not yet decided
		return true
	case s.upstream != nil && rules.Rules().HasProxy() != (t.proxy.Address != ""):
		return false
	case s.dialed.Port() == tlsPort && t.decrypted != (rules.InjectHost(t.name) != ""): // the client reconnects
		return false
	}
	return !t.byAddress && rules.Name(t.name).Allowed || t.address.IsValid() && rules.Address(t.address).Allowed
}

// authorizeAddress allows the session if the rules allow the dialed address. text is the name that the guest has sent, if any.
func (s *session) authorizeAddress(text string) policy.Decision {
	name, _ := types.ParseHostName(text)
	sb := s.sandbox
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if !s.dialed.IsValid() {
		return policy.Decision{}
	}
	d := sb.rules.Address(s.dialed.Addr())
	if d.Allowed {
		s.target = target{name: name, rule: d.Rule, address: s.dialed.Addr(), byAddress: true, decrypted: sb.rules.InjectHost(name) != ""}
	}
	return d
}

func (s *session) currentTarget() target {
	s.sandbox.mu.Lock()
	defer s.sandbox.mu.Unlock()
	return s.target
}

// fail logs why an allowed connection or request has failed.
func (s *session) fail(err error) {
	e := s.entry()
	e.Reason = fmt.Sprintf("%.300s", err)
	s.sandbox.log.Append(e)
}

// authorize decides on the name that the guest has sent, and returns its canonical form. It logs a denial.
func (s *session) authorize(text string) (name string, ok bool) {
	name, valid := types.ParseHostName(text)
	sb := s.sandbox
	sb.mu.Lock()
	d := sb.rules.Name(text)
	if d.Allowed && s.target.name != name {
		s.target = target{name: name, rule: d.Rule, decrypted: s.dialed.Port() == tlsPort && sb.rules.InjectHost(name) != "", proxy: s.target.proxy}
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
		Protocol: s.protocol(), Name: name[:min(len(name), maxLoggedName)], Address: s.dialed.Addr(), Port: s.dialed.Port(),
		Verdict: types.EgressDenied, Rule: d.Rule, Reason: reason,
	})
}

// context returns a context that is canceled when the session ends.
func (s *session) context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	stop := s.afterEnd(cancel)
	return ctx, func() { stop(); cancel() }
}

// attach makes c the session's upstream connection. It reports false if the session has ended, has moved on to another name, or
// must now use another proxy.
func (s *session) attach(c *net.TCPConn, name string, via types.EgressProxy) bool {
	sb := s.sandbox
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if _, open := sb.sessions[s]; !open || s.target.name != name {
		return false
	}
	if sb.rules.Rules().HasProxy() != (via.Address != "") || sb.credentials != nil && sb.credentials.Injection.Proxy != via {
		return false
	}
	if s.upstream, s.target.proxy = c, via; via.Address == "" {
		s.target.address = addrPortOf(c.RemoteAddr()).Addr()
	}
	return true
}

// entry returns a log entry for the allowed target.
func (s *session) entry() types.EgressEntry {
	t := s.currentTarget()
	return types.EgressEntry{Protocol: s.protocol(), Name: t.name, Address: t.address, Port: s.dialed.Port(), Verdict: types.EgressAllowed, Rule: t.rule}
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
		s.markEnded()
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
func originalDestination(c *net.TCPConn) (a netip.AddrPort) {
	raw, err := c.SyscallConn()
	if err != nil {
		return a
	}
	_ = raw.Control(func(fd uintptr) { // the connection may be closed
		// The result is a sockaddr_in. This function is the one whose buffer fits it.
		if got, err := unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST); err == nil {
			a = netip.AddrPortFrom(netip.AddrFrom4([4]byte(got.Multiaddr[4:8])), binary.BigEndian.Uint16(got.Multiaddr[2:4]))
		}
	})
	return a
}
