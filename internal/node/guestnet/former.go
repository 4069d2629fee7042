package guestnet

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const (
	// chainFormer redirects the queries for DNS servers that the node no longer uses.
	chainFormer = "former"
	maxFormer   = 64
)

// SetResolvers replaces Config.Resolvers. Guests and their processes retain the earlier addresses, so the firewall redirects those.
func (m *Manager) SetResolvers(servers []netip.Addr) error {
	return m.fw.changeRules(func(r *ruleSet) {
		before := r.resolvers
		r.resolvers = servers
		r.former = r.formerWith(before)
	})
}

// changeRules changes the fixed part of the table. After an error, the earlier rules apply.
func (f *firewall) changeRules(change func(*ruleSet)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := f.rules
	change(&f.rules)
	if !f.built {
		return nil
	}
	err := f.replace()
	if err != nil {
		f.rules = before
		err = errors.Join(err, f.replace())
	}
	return err
}

// formerWith returns the former servers after adding some, newest first. It omits the current ones.
func (r ruleSet) formerWith(servers []netip.Addr) (former []netip.Addr) {
	for _, a := range slices.Concat(servers, r.former) {
		if len(r.resolvers) > 0 && len(former) < maxFormer && !slices.Contains(r.resolvers, a) && !slices.Contains(former, a) {
			former = append(former, a)
		}
	}
	return former
}

// inheritResolvers reads the DNS servers of running guests from the table of an earlier process. The caller holds mu.
func (f *firewall) inheritResolvers() {
	if f.dial() != nil {
		return // the next write reports it
	}
	elements, err := f.conn.GetSetElements(f.set(setResolvers))
	if err != nil { // there is no such table
		f.disconnect()
	}
	var servers []netip.Addr
	for _, e := range elements {
		if a, ok := netip.AddrFromSlice(e.Key); ok {
			servers = append(servers, a)
		}
	}
	f.rules.former = f.rules.formerWith(servers)
}

// formerChain spreads the former servers over the current ones, so that a guest's second server remains a fallback. For a guest with
// outbound rules, the egress filter decides.
func (r ruleSet) formerChain() chain {
	out := chain{name: chainFormer}
	for i, a := range r.former {
		current := netip.AddrPortFrom(r.resolvers[i%len(r.resolvers)], 53)
		out.rules = append(out.rules, rule(destinationIs(a), ruled(), redirect(r.plan.filter().DNS)), rule(destinationIs(a), redirect(current)))
	}
	return out
}

// jumpToFormer sends the guests' DNS queries through formerChain.
func (r ruleSet) jumpToFormer() [][]expr.Any {
	own, jump := iif(expr.CmpOpEq, r.plan.own()), []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: chainFormer}}
	return [][]expr.Any{rule(own, r.toResolver(unix.IPPROTO_UDP), jump), rule(own, r.toResolver(unix.IPPROTO_TCP), jump)}
}

// knownResolvers returns the addresses that guests may query. Without the chains for outbound rules, nothing redirects the former ones.
func (r ruleSet) knownResolvers() []netip.Addr {
	if !r.egress {
		return r.resolvers
	}
	return slices.Concat(r.resolvers, r.former)
}
