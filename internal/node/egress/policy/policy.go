// Package policy decides what a sandbox's outbound rules allow: addresses, host names and DNS queries.
//
// It does no I/O. A Policy is immutable, and the cost of a decision does not depend on the number of rules.
package policy

import (
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Policy is a compiled set of rules. nil allows everything.
type Policy struct {
	rules *types.EgressRules
	// The maps lead from the canonical form of an entry to the caller's spelling.
	allow, deny map[netip.Prefix]string
	names       map[string]string
}

// Decision is a verdict with the entry that caused it. Rule is empty if none matched.
type Decision struct {
	Allowed bool
	Rule    string
}

// Verdict returns the decision as the egress log spells it.
func (d Decision) Verdict() string {
	if d.Allowed {
		return types.EgressAllowed
	}
	return types.EgressDenied
}

// New compiles valid rules. It returns nil for nil.
func New(rules *types.EgressRules) *Policy {
	if rules == nil {
		return nil
	}
	p, allowed := &Policy{rules: rules, deny: make(map[netip.Prefix]string, len(rules.Deny))}, rules.Allowed()
	ranges := 0 // an estimate, because growing the maps would take most of the time
	for _, entry := range allowed {
		if last, _ := utf8.DecodeLastRuneInString(entry); unicode.IsDigit(last) {
			ranges++
		}
	}
	p.allow, p.names = make(map[netip.Prefix]string, ranges), make(map[string]string, len(allowed)-ranges)
	for _, entry := range allowed {
		if prefix, ok := types.ParseEgressRange(entry); ok {
			p.allow[prefix] = entry
		} else if name, ok := types.ParseHostPattern(entry); ok {
			p.names[name] = entry
		}
	}
	for _, entry := range rules.Deny {
		if prefix, ok := types.ParseEgressRange(entry); ok {
			p.deny[prefix] = entry
		}
	}
	return p
}

// Rules returns the rules that the policy was compiled from.
func (p *Policy) Rules() *types.EgressRules {
	if p == nil {
		return nil
	}
	return p.rules
}

// Address decides on a connection to an address.
func (p *Policy) Address(a netip.Addr) Decision {
	if p == nil {
		return Decision{Allowed: true}
	}
	if rule, ok := longestMatch(p.allow, a); ok {
		return Decision{Allowed: true, Rule: rule}
	}
	rule, denied := longestMatch(p.deny, a)
	return Decision{Allowed: !denied, Rule: rule}
}

func longestMatch(entries map[netip.Prefix]string, a netip.Addr) (string, bool) {
	for bits := a.BitLen(); bits >= 0 && len(entries) > 0; bits-- {
		if entry, ok := entries[netip.PrefixFrom(a, bits).Masked()]; ok {
			return entry, true
		}
	}
	return "", false
}

// Name decides on a connection to a host name, as the guest sent it. Only a rule by name can allow it, and never if it is malformed.
func (p *Policy) Name(text string) Decision {
	name, valid := types.ParseHostName(text)
	if p == nil {
		return Decision{Allowed: valid}
	}
	if valid {
		if rule, ok := p.matchName(name); ok {
			return Decision{Allowed: true, Rule: rule}
		}
	}
	return Decision{Rule: p.deny[netip.PrefixFrom(netip.IPv4Unspecified(), 0)]}
}

// InjectHost returns the most specific host pattern with injected headers that matches a canonical name, or "".
func (p *Policy) InjectHost(name string) (best string) {
	if p == nil {
		return ""
	}
	for _, pattern := range p.rules.InjectHosts {
		if pattern == name {
			return pattern
		}
		if len(pattern) > len(best) && types.PatternCovers(pattern, name) {
			best = pattern
		}
	}
	return best
}

// matchName returns the most specific entry for a canonical name.
func (p *Policy) matchName(name string) (string, bool) {
	for pattern, more := name, true; more; pattern = "*." + name {
		if entry, ok := p.names[pattern]; ok {
			return entry, true
		}
		_, name, more = strings.Cut(name, ".")
	}
	entry, ok := p.names["*"]
	return entry, ok
}
