package acme

import (
	"context"
	"fmt"
	"strings"

	"github.com/caddyserver/certmagic"
	"github.com/miekg/dns"
	"go.uber.org/zap" //nolint:depguard // certmagic logs with it
)

// maxAliases limits a chain of CNAME records, which may be a loop.
const maxAliases = 8

// followAliases makes a provider write the record where the CA reads it: at the end of the CNAME records of its name.
func followAliases(p provider, resolvers []string) provider {
	return func(ctx context.Context, r txtRecord, add bool) error {
		for range maxAliases {
			target, err := delegation(ctx, r.name, resolvers)
			if err != nil {
				return err
			}
			if target == "" {
				return p(ctx, r, add)
			}
			r.name = target
			if r.zone, err = certmagic.FindZoneByFQDN(ctx, zap.NewNop(), target, resolvers); err != nil {
				return fmt.Errorf("find the zone of %s: %w", target, err)
			}
		}
		return fmt.Errorf("the CNAME records of %s form a loop", r.name)
	}
}

// delegation returns the target of a name's own CNAME record, or "". It ignores a wildcard, which usually points at a load balancer.
func delegation(ctx context.Context, name string, resolvers []string) (string, error) {
	target, err := lookupCNAME(ctx, name, resolvers)
	if target == "" {
		return "", err
	}
	_, parent, _ := strings.Cut(name, ".")
	if wildcard, err := lookupCNAME(ctx, "*."+parent, resolvers); err != nil || wildcard == target {
		return "", err
	}
	return target, nil
}

// lookupCNAME uses the first resolver that responds.
func lookupCNAME(ctx context.Context, name string, resolvers []string) (target string, err error) {
	c := &dns.Client{Timeout: fetchTimeout}
	for _, resolver := range resolvers {
		var reply *dns.Msg
		if reply, _, err = c.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name, dns.TypeCNAME), resolver); err != nil {
			continue
		}
		for _, record := range reply.Answer {
			if alias, ok := record.(*dns.CNAME); ok {
				return dns.CanonicalName(alias.Target), nil
			}
		}
		return "", nil
	}
	return "", fmt.Errorf("look up the CNAME record of %s: %w", name, err)
}
