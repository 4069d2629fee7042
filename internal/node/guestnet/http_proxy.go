package guestnet

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// SetHTTPProxy opens the IPv4 addresses of the operator's proxy, even in Config.Denied or on the host. It does so only for guests with
// unrestricted internet access, because the proxy would bypass outbound rules.
func (m *Manager) SetHTTPProxy(addresses []netip.AddrPort) error {
	return m.fw.changeRules(func(r *ruleSet) { r.httpProxy = addresses })
}

// httpProxyRules returns a rule with the verdict for each of the proxy's addresses.
func (r ruleSet) httpProxyRules(kind expr.VerdictKind, when ...[]expr.Any) (out [][]expr.Any) {
	for _, at := range r.httpProxy {
		out = append(out, rule(rule(when...), destinationIs(at.Addr()), toPort(unix.IPPROTO_TCP, at.Port()), verdict(kind)))
	}
	return out
}

// httpProxyInput cuts the open connections to a proxy on the host when a guest loses its internet access.
func (r ruleSet) httpProxyInput() [][]expr.Any {
	if len(r.httpProxy) == 0 {
		return nil
	}
	own := iif(expr.CmpOpEq, r.plan.own())
	return slices.Concat(r.openRule(own), r.httpProxyRules(expr.VerdictDrop, own))
}
