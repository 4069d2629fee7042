package acme

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"time"

	"github.com/libdns/libdns"
	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// hookTimeout limits one run of acme-hook.
	hookTimeout = 2 * time.Minute
	// recordTTL is the TTL of a challenge, and tsigFudge the clock difference that a signature tolerates. Both are in seconds.
	recordTTL = 60
	tsigFudge = 300
)

// ownServers answers DNS-01 challenges with the cluster's own DNS servers.
type ownServers struct{ issuer *Issuer }

func (o ownServers) Present(ctx context.Context, c acme.Challenge) error {
	return o.issuer.update(ctx, func(s *state) { s.Challenge = c.DNS01KeyAuthorization() })
}

// Wait lets every Mirror poll.
func (ownServers) Wait(ctx context.Context, _ acme.Challenge) error {
	retry.Wait(ctx, 3*pollInterval)
	return ctx.Err()
}

func (o ownServers) CleanUp(ctx context.Context, _ acme.Challenge) error {
	return o.issuer.update(ctx, func(s *state) { s.Challenge = "" })
}

// txtRecord is a challenge. The names end with a dot.
type txtRecord struct{ zone, name, value string }

// provider adds a record to an external DNS server, or deletes it.
type provider func(ctx context.Context, r txtRecord, add bool) error

// providerOf returns nil if the settings name no external DNS server.
func providerOf(cfg *config.Config) provider {
	switch {
	case cfg.ACMEHook != "":
		return byHook(cfg.ACMEHook)
	case cfg.ACMEDNSServer != "":
		key, _ := cfg.TSIGKey() // validated when the settings were loaded
		return byUpdate(cfg.ACMEDNSServer, key)
	}
	return nil
}

func (p provider) AppendRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, p.each(ctx, zone, records, true)
}

func (p provider) DeleteRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, p.each(ctx, zone, records, false)
}

func (p provider) each(ctx context.Context, zone string, records []libdns.Record, add bool) error {
	for _, r := range records {
		if err := p(ctx, txtRecord{zone, libdns.AbsoluteName(r.RR().Name, zone), r.RR().Data}, add); err != nil {
			return err
		}
	}
	return nil
}

func byHook(program string) provider {
	return func(ctx context.Context, r txtRecord, add bool) error {
		ctx, cancel := context.WithTimeout(ctx, hookTimeout)
		defer cancel()
		action := "cleanup"
		if add {
			action = "present"
		}
		cmd := exec.CommandContext(ctx, program, action, r.name, r.value) //nolint:gosec // the operator's setting
		cmd.WaitDelay = time.Second
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("acme-hook %s %s: %w: %.1000s", program, action, err, bytes.TrimSpace(out))
		}
		return nil
	}
}

// byUpdate sends dynamic updates (RFC 2136).
func byUpdate(server string, key config.TSIGKey) provider {
	return func(ctx context.Context, r txtRecord, add bool) error {
		m, c := new(dns.Msg).SetUpdate(r.zone), &dns.Client{Net: "tcp", Timeout: fetchTimeout}
		records := []dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: r.name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: recordTTL}, Txt: []string{r.value}}}
		if add {
			m.Insert(records)
		} else {
			m.Remove(records)
		}
		if key.Name != "" {
			m.SetTsig(dns.CanonicalName(key.Name), dns.Fqdn(key.Algorithm), tsigFudge, time.Now().Unix())
			c.TsigSecret = map[string]string{dns.CanonicalName(key.Name): key.Secret}
		}
		reply, _, err := c.ExchangeContext(ctx, m, server)
		if reply != nil && reply.Rcode != dns.RcodeSuccess {
			return fmt.Errorf("acme-dns-server %s rejected the update of zone %s with %s; check acme-dns-key and the zone's update policy", server, r.zone, dns.RcodeToString[reply.Rcode])
		}
		if err != nil {
			return fmt.Errorf("send an update to acme-dns-server %s: %w", server, err)
		}
		return nil
	}
}
