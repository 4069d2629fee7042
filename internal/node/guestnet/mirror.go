package guestnet

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// MirrorPort is the port of the node's registry mirror, at the address of the egress filter.
const MirrorPort = 61500

// OpenMirror lets all guests connect to MirrorAddr, which it makes local to the host. The server there must check PolicyOf.
func (m *Manager) OpenMirror() error {
	if err := m.RouteFilter(); err != nil {
		return err
	}
	return m.fw.changeRules(func(r *ruleSet) { r.mirror = true })
}

// MirrorAddr returns the address that OpenMirror opens.
func (m *Manager) MirrorAddr() netip.AddrPort { return netip.AddrPortFrom(m.plan.guest(0), MirrorPort) }

// PolicyOf returns the policy of the guest with an address, or the zero policy.
func (m *Manager) PolicyOf(guest netip.Addr) Policy {
	index, err := m.plan.indexOf(guest)
	if err != nil {
		return Policy{}
	}
	m.fw.mu.Lock()
	defer m.fw.mu.Unlock()
	return m.fw.permits[m.plan.link(index)].Policy
}

// mirrorRules accept the packets of guests to the mirror. With limited, new connections count against a guest's limit.
func (r ruleSet) mirrorRules(limited bool) (out [][]expr.Any) {
	if !r.mirror {
		return nil
	}
	toMirror := slices.Concat(destinationIs(r.plan.guest(0)), toPort(unix.IPPROTO_TCP, MirrorPort))
	if limited {
		out = r.full(iif(expr.CmpOpEq, r.plan.own()), toMirror)
	}
	return append(out, rule(iif(expr.CmpOpEq, r.plan.own()), toMirror, verdict(expr.VerdictAccept)),
		rule(toMirror, verdict(expr.VerdictDrop))) // another host could pose as a guest
}
