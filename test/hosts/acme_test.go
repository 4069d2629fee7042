package hosts_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/acme/acmetest"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestPublicCertificate obtains a certificate through the DNS server of a proxy. All servers and that proxy must serve it.
func TestPublicCertificate(t *testing.T) {
	const domain = "sandbox.example.test"
	c := harness.NewCluster(t, harness.Shape{Flags: []string{"--domain", domain, "--proxy-addr", ":3002", "--metrics-addr", ":3009"}})
	ca, proxy := c.Lab.Machine("ca"), c.Lab.Machine("proxy")
	pebble, caFile := acmetest.Pebble(t, ca.Addr.String()+":443", proxy.Addr.String()+":53", 24*time.Hour)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { ca.Run(t.Context(), "env", pebble...) })
	c.Join(proxy, "proxy", "--acme", "--dns-addr", ":53")
	settings := []string{"--server-only", "--acme", "--acme-directory", "https://" + ca.Addr.String() + "/dir", "--acme-ca-file", caFile}
	c.Server.Signal(os.Interrupt)
	c.Server.Again(settings...)

	served := func(m *harness.Machine, name, issuer string) (serial string) {
		t.Helper()
		eventually(t, 3*time.Minute, func() error {
			conn, err := ca.Dial(t.Context(), "tcp", m.Addr.String()+":3002")
			if err != nil {
				return err
			}
			defer func() { _ = conn.Close() }()
			return tls.Client(conn, &tls.Config{ServerName: name, InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
				leaf := s.PeerCertificates[0]
				if serial = leaf.SerialNumber.String(); !strings.Contains(leaf.Issuer.String(), issuer) {
					return fmt.Errorf("%s serves a certificate from %s", m.Name, leaf.Issuer)
				}
				return leaf.VerifyHostname(name)
			}}).HandshakeContext(t.Context())
		})
		return serial
	}
	first := served(proxy, "80-a."+domain, "Pebble")
	served(c.Server, "api.cloister.localhost", "Cloister")
	same := func(all ...*harness.Machine) {
		t.Helper()
		for _, m := range all {
			if got := served(m, "api."+domain, "Pebble"); got != first {
				t.Errorf("%s serves certificate %s, want %s", m.Name, got, first)
			}
		}
	}
	c.AddServer("second", settings...)
	c.AddServer("third", settings...)
	c.Wait("three voters", func(ctx context.Context) bool {
		all, err := c.Client().ListServers(ctx)
		return err == nil && all.FaultTolerance == 1
	})
	same(c.Servers...)
	if out, _ := c.Others(c.Leader())[0].CLI(t.Context(), "doctor"); !strings.Contains(out, "*."+domain+" is valid until") {
		t.Errorf("doctor omits the certificate on a standby:\n%s", out)
	}
	leader := c.Leader()
	leader.Kill()
	c.Leader(c.Others(leader)...)
	same(append(c.Others(leader), proxy)...)

	for _, m := range c.Others(leader) {
		m.Kill()
	}
	proxy.Kill()
	proxy.Again("--acme")
	same(proxy)
	for path, want := range map[string]string{"/metrics": "cloister_acme_certificate_expiry_timestamp_seconds 1", "/debug/pprof/": "404"} {
		if out, _ := ca.Run(t.Context(), "curl", "--silent", "http://"+proxy.Addr.String()+":3009"+path); !strings.Contains(out, want) {
			t.Errorf("metrics-addr serves %.200q at %s, want %q", out, path, want)
		}
	}
}
