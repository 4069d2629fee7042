package types

import (
	"net/netip"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// maxCeilingEntries is small because each entry is compared with each allow rule.
const maxCeilingEntries = 256

// EgressCeiling lists all that the sandboxes, builds and VMs of a project may reach. Values are immutable, and nil means no ceiling.
type EgressCeiling struct {
	// Allow has the syntax of EgressRules.Allow. An empty list allows nothing.
	Allow []string `json:"allow"`
}

// NoInternet returns rules that deny everything.
func NoInternet() *EgressRules { return &EgressRules{Deny: []string{AllTraffic}} }

// Check validates the ceiling. Errors: ErrInvalid.
func (c *EgressCeiling) Check() error {
	if c != nil && len(c.Allow) > maxCeilingEntries {
		return errdefs.Invalidf("the ceiling has %d entries: the limit is %d", len(c.Allow), maxCeilingEntries)
	}
	return c.Narrow(nil).Check()
}

// Admit is Narrow for the rules of a request, whose sender must learn that they cannot take effect. Errors: ErrDenied.
func (c *EgressCeiling) Admit(r *EgressRules, proxy bool) (*EgressRules, error) {
	if c == nil {
		return r, nil
	}
	if proxy {
		return nil, errdefs.Deniedf("the project has an outbound ceiling, which rules out an egress proxy")
	}
	if r != nil {
		if entry := c.exceededBy(r); entry != "" {
			return nil, errdefs.Deniedf("the allow rule %q exceeds the project's outbound ceiling: see `cloister project show`", entry)
		}
	}
	return c.Narrow(r), nil
}

// Narrow returns rules that allow only what both r and the ceiling allow. It returns r itself if r is within the ceiling.
func (c *EgressCeiling) Narrow(r *EgressRules) *EgressRules {
	switch {
	case c == nil, r.DeniesAll() && c.exceededBy(r) == "" && (!r.Proxied || len(r.Allow) == 0):
		return r
	case r == nil:
		return &EgressRules{Allow: c.Allow, Deny: []string{AllTraffic}}
	}
	out := *r
	out.Allow, out.Deny, out.DNSServers = nil, []string{AllTraffic}, nil
	if r.NoDNS() {
		out.DNSServers = r.DNSServers
	}
	if r.Proxied { // the proxy would receive all that is allowed
		return &out
	}
	limits, allowed, denied := destinations(c.Allow), destinations(r.Allowed()), destinations(r.Deny)
	for _, d := range allowed {
		if slices.ContainsFunc(limits, d.within) {
			out.Allow = append(out.Allow, d.text)
		}
	}
	for _, d := range limits {
		if (slices.ContainsFunc(allowed, d.within) || !slices.ContainsFunc(denied, d.mayOverlap)) && !slices.Contains(out.Allow, d.text) {
			out.Allow = append(out.Allow, d.text)
		}
	}
	if out.checkSize() != nil { // a node would reject them, and keep the wider rules
		out.Allow = nil
	}
	return &out
}

// exceededBy returns an allow rule that is not within the ceiling, or "".
func (c *EgressCeiling) exceededBy(r *EgressRules) string {
	limits := destinations(c.Allow)
	for _, d := range destinations(r.Allowed()) {
		if !slices.ContainsFunc(limits, d.within) {
			return d.text
		}
	}
	return ""
}

// destination is a parsed entry: either a range or a host pattern.
type destination struct {
	text, pattern string
	prefix        netip.Prefix
}

func destinations(entries []string) []destination {
	out := make([]destination, len(entries))
	for i, text := range entries {
		out[i].text = text
		out[i].prefix, _ = ParseEgressRange(text)
		out[i].pattern, _ = ParseHostPattern(text)
	}
	return out
}

func (d destination) within(outer destination) bool {
	if d.pattern != "" {
		return outer.text == AllTraffic || PatternCovers(outer.pattern, d.pattern)
	}
	return outer.prefix.Contains(d.prefix.Addr()) && outer.prefix.Bits() <= d.prefix.Bits()
}

// mayOverlap reports whether d can include an address of a range. A name can lead anywhere.
func (d destination) mayOverlap(addresses destination) bool {
	return d.pattern != "" || d.prefix.Overlaps(addresses.prefix)
}
