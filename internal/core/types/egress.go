package types

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// AllTraffic is the range that stands for the whole internet in outbound rules.
	AllTraffic = "0.0.0.0/0"
	// MaxEgressRules limits the entries of both lists together.
	MaxEgressRules = 16384
	// MaxEgressBytes limits their total length.
	MaxEgressBytes = 256 << 10

	maxDNSServers = 10
	maxHostName   = 253
	maxHostLabel  = 63
)

// EgressRules are a sandbox's outbound rules. An entry of Allow takes precedence over Deny, and a destination that matches neither is
// allowed. Entries keep the caller's spelling. Values are immutable, and nil means no rules.
type EgressRules struct {
	// Allow has addresses, ranges and host names. "*.example.org" matches names at any depth below example.org, and "*" matches any name.
	Allow []string `json:"allow,omitempty"`
	// Deny has addresses and ranges.
	Deny []string `json:"deny,omitempty"`
	// DNSServers are addresses that are also allowed while Allow has a name. An empty list that is not nil turns DNS off for those names.
	DNSServers []string `json:"dns_servers,omitzero"`

	// The remaining fields are the part of the sandbox's Injection that is not confidential. InjectHosts are the canonical patterns of the
	// hosts that get headers. Proxied means that TCP goes through a proxy. Revision identifies the Injection, and is empty without one.
	InjectHosts []string `json:"inject_hosts,omitempty"`
	Proxied     bool     `json:"proxied,omitempty"`
	Revision    string   `json:"revision,omitempty"`
}

// NewEgressRules validates the outbound settings of a request. Without internet, the rules also deny AllTraffic. It returns nil if both
// lists are empty. Errors: ErrInvalid.
func NewEgressRules(allow, deny []string, internet bool) (*EgressRules, error) {
	if len(allow)+len(deny) == 0 {
		return nil, nil //nolint:nilnil // nil means no rules
	}
	r := &EgressRules{Allow: allow, Deny: deny}
	if !internet && !r.DeniesAll() {
		r.Deny = append(slices.Clone(deny), AllTraffic)
	}
	if err := r.Check(); err != nil {
		return nil, err
	}
	return r, nil
}

// WithoutInjection returns rules that allow no more than r without its injection. If r has a proxy, which can refuse anything, they allow
// nothing.
func (r *EgressRules) WithoutInjection() *EgressRules {
	switch {
	case r != nil && r.Proxied:
		return NoInternet()
	case r == nil, len(r.Allow)+len(r.Deny) == 0:
		return nil
	}
	return &EgressRules{Allow: r.Allow, Deny: r.Deny, DNSServers: r.DNSServers}
}

// Check validates the rules. Errors: ErrInvalid.
func (r *EgressRules) Check() error {
	if r == nil {
		return nil
	}
	if err := r.checkSize(); err != nil {
		return err
	}
	if err := checkDNSServers(r.DNSServers); err != nil {
		return err
	}
	for _, entry := range r.Deny {
		if _, ok := ParseEgressRange(entry); !ok {
			return errdefs.Invalidf("invalid denied CIDR %.80s: expected an address or a range, such as 203.0.113.7 or %s; only allow rules can have names", entry, AllTraffic)
		}
	}
	deniesAll := r.DeniesAll()
	for _, entry := range r.Allow {
		if _, ok := ParseEgressRange(entry); ok {
			continue
		}
		if _, ok := ParseHostPattern(entry); !ok {
			return errdefs.Invalidf("invalid allow rule %.80q: expected an address, a range or an ASCII host name, such as 203.0.113.0/24, example.org or *.example.org", entry)
		}
		if !deniesAll {
			return errdefs.Invalidf("the allow rule %q has no effect unless all other traffic is denied: add %s to the deny rules", entry, AllTraffic)
		}
	}
	return nil
}

// CheckStored applies the lower limit for the rules in the record of a template, a VM or a workshop. Errors: ErrInvalid.
func (r *EgressRules) CheckStored() error {
	const maxStoredBytes = 8 << 10
	if r != nil && len(strings.Join(slices.Concat(r.Allow, r.Deny), ",")) > maxStoredBytes {
		return errdefs.Invalidf("the outbound rules of a template, VM or workshop can have up to %d bytes", maxStoredBytes)
	}
	return nil
}

func (r *EgressRules) checkSize() error {
	all, size := slices.Concat(r.Allow, r.Deny), 0
	for _, entry := range all {
		size += len(entry)
	}
	if len(all) > MaxEgressRules || size > MaxEgressBytes {
		return errdefs.Invalidf("%d outbound rules with %d bytes: the limits are %d rules and %d bytes", len(all), size, MaxEgressRules, MaxEgressBytes)
	}
	return nil
}

// WithDNSServers returns the rules with a list of DNS servers. Without rules, the list has no effect. Errors: ErrInvalid.
func (r *EgressRules) WithDNSServers(servers []string) (*EgressRules, error) {
	if err := checkDNSServers(servers); err != nil || r == nil {
		return nil, err
	}
	with := *r
	with.DNSServers = servers
	return &with, nil
}

func checkDNSServers(servers []string) error {
	if len(servers) > maxDNSServers {
		return errdefs.Invalidf("%d DNS servers: the limit is %d", len(servers), maxDNSServers)
	}
	for _, entry := range servers {
		if a, err := netip.ParseAddr(entry); err != nil || !a.Is4() || a.IsUnspecified() {
			return errdefs.Invalidf("invalid DNS server %.80q: expected an IPv4 address", entry)
		}
	}
	return nil
}

// Allowed returns the allow rules that are in effect: Allow and, if it has a name, DNSServers.
func (r *EgressRules) Allowed() []string {
	if len(r.DNSServers) == 0 || !slices.ContainsFunc(r.Allow, isHostPattern) {
		return r.Allow
	}
	return slices.Concat(r.Allow, r.DNSServers)
}

func isHostPattern(entry string) bool {
	_, ok := ParseHostPattern(entry)
	return ok
}

// NoDNS reports whether the sandbox cannot resolve even its allowed names.
func (r *EgressRules) NoDNS() bool { return r != nil && r.DNSServers != nil && len(r.DNSServers) == 0 }

// Injects reports whether any host gets headers.
func (r *EgressRules) Injects() bool { return r != nil && len(r.InjectHosts) > 0 }

// HasProxy reports whether TCP connections go through a proxy.
func (r *EgressRules) HasProxy() bool { return r != nil && r.Proxied }

// InjectionRevision returns the revision of the sandbox's Injection, or "" if it has none.
func (r *EgressRules) InjectionRevision() string {
	if r == nil {
		return ""
	}
	return r.Revision
}

// DeniesAll reports whether the rules deny every destination that they do not allow.
func (r *EgressRules) DeniesAll() bool { return r != nil && slices.Contains(r.Deny, AllTraffic) }

// NeedFilter reports whether the rules differ from having no internet access.
func (r *EgressRules) NeedFilter() bool {
	return r != nil && (len(r.Allow) > 0 || !r.DeniesAll() || r.Revision != "")
}

// HasInternet reports whether the sandbox may reach the destinations that no rule names.
func (b *Sandbox) HasInternet() bool {
	if b.Egress != nil {
		return !b.Egress.DeniesAll()
	}
	return b.AllowInternet
}

// OutboundRules returns the sandbox's access as rules, which are nil if it is unrestricted.
func (b *Sandbox) OutboundRules() *EgressRules {
	if b.Egress == nil && !b.AllowInternet {
		return NoInternet()
	}
	return b.Egress
}

// ParseEgressRange parses an address or a range. As on E2B, the only valid range that starts at the unspecified address is AllTraffic.
func ParseEgressRange(entry string) (netip.Prefix, bool) {
	if strings.Trim(entry, "0123456789./") != "" && !strings.Contains(entry, ":") { // a name; netip's errors are costly in long lists
		return netip.Prefix{}, false
	}
	var (
		p   netip.Prefix
		err error
	)
	if strings.Contains(entry, "/") {
		p, err = netip.ParsePrefix(entry)
	} else {
		var a netip.Addr
		if a, err = netip.ParseAddr(entry); a.Zone() != "" {
			return netip.Prefix{}, false
		}
		p = netip.PrefixFrom(a, a.BitLen())
	}
	if err != nil || p.Addr().Is4In6() || p.Addr().IsUnspecified() && entry != AllTraffic {
		return netip.Prefix{}, false
	}
	return p.Masked(), true
}

// ParseHostPattern returns the canonical form of a name in an allow rule: "*", a host name, or "*." and a host name.
func ParseHostPattern(entry string) (string, bool) {
	if entry == "*" {
		return entry, true
	}
	rest, wildcard := strings.CutPrefix(entry, "*.")
	name, ok := ParseHostName(rest)
	if ok && wildcard {
		name = "*." + name
	}
	return name, ok
}

// PatternCovers reports whether outer matches every name that inner matches. Both are canonical.
func PatternCovers(outer, inner string) bool {
	suffix, wildcard := strings.CutPrefix(outer, "*")
	return outer == inner || wildcard && strings.HasSuffix(inner, suffix)
}

// ParseHostName returns a host name in lower case and without a final dot. It rejects IP addresses, and any byte other than ASCII letters,
// digits, '-', '_' and the dots between labels, so that no other parser can read the name differently.
func ParseHostName(text string) (string, bool) {
	text = strings.TrimSuffix(text, ".")
	if len(text) > maxHostName {
		return "", false
	}
	var last string
	for label := range strings.SplitSeq(text, ".") {
		if label == "" || len(label) > maxHostLabel || strings.ContainsFunc(label, notInHostLabel) {
			return "", false
		}
		last = label
	}
	if strings.Trim(last, "0123456789") == "" {
		return "", false
	}
	return strings.ToLower(text), true
}

func notInHostLabel(c rune) bool {
	return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_'
}
