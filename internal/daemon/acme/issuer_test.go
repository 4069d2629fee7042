package acme_test

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/acme"
	"github.com/cloister-dev/cloister/internal/daemon/acme/acmetest"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/dns"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// documents stores each document as a file.
type documents string

func (d documents) Get(_ context.Context, name string) ([]byte, error) {
	text, err := os.ReadFile(filepath.Join(string(d), name))
	if os.IsNotExist(err) {
		return nil, errdefs.ErrNotFound
	}
	return text, err
}

func (d documents) List(ctx context.Context) (map[string][]byte, error) {
	entries, err := os.ReadDir(string(d))
	all := map[string][]byte{}
	for _, e := range entries {
		all[e.Name()], _ = d.Get(ctx, e.Name())
	}
	return all, err
}

func (d documents) Put(ctx context.Context, name string, text []byte) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return os.WriteFile(filepath.Join(string(d), name), text, 0o600)
}

func (d documents) Delete(_ context.Context, name string) error {
	return os.RemoveAll(filepath.Join(string(d), name))
}

// cluster is a leader and a proxy.
type cluster struct {
	t      *testing.T
	cfg    *config.Config
	docs   documents
	dir    string
	log    *slog.Logger
	mirror *acme.Mirror
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{t: t, cfg: &config.Config{Domain: domain + ":3002"}, docs: documents(t.TempDir()), dir: t.TempDir()}
	c.log = slog.New(slog.NewTextHandler(must(os.Create(c.dir+"/log")), nil))
	c.mirror = acme.NewMirror(acme.FromStore(c.docs), c.dir+"/copy", c.log)
	c.start(c.mirror.Run)
	return c
}

func (c *cluster) start(run func(context.Context)) (stop func()) {
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(c.t.Context())
	running.Go(func() { run(ctx) })
	stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(stop)
	return stop
}

func (c *cluster) startCA(resolver string, lifetime time.Duration) (stop func()) {
	free := must(net.Listen("tcp", "127.0.0.2:0")) // no client takes a port of this address
	_ = free.Close()
	args, caFile := acmetest.Pebble(c.t, free.Addr().String(), resolver, lifetime)
	c.cfg.ACMEDirectory, c.cfg.ACMECAFile, c.cfg.ACMEResolvers = "https://"+free.Addr().String()+"/dir", caFile, []string{resolver}
	stop = c.start(func(ctx context.Context) { _ = exec.CommandContext(ctx, "env", args...).Run() })
	c.await("Pebble", func() bool {
		conn, err := net.Dial("tcp", free.Addr().String())
		return err == nil && conn.Close() == nil
	})
	return stop
}

func (c *cluster) lead() (stop func()) {
	issuer := must(acme.NewIssuer(c.cfg, c.docs, c.log))
	issuer.CheckInterval = time.Second
	_, issuer.DNSPort, _ = net.SplitHostPort(c.cfg.ACMEDNSServer)
	return c.start(issuer.Run)
}

func (c *cluster) logged() string { return string(must(os.ReadFile(c.dir + "/log"))) }

func (c *cluster) await(what string, done func() bool) {
	c.t.Helper()
	if !polltest.Within(3*time.Minute, done) {
		c.t.Fatalf("timed out waiting for %s:\n%s", what, c.logged())
	}
}

// awaitCertificate returns the serial number of the first certificate other than old.
func (c *cluster) awaitCertificate(old string) string {
	c.t.Helper()
	c.await("a certificate", func() bool {
		return c.mirror.Certificate() != nil && c.mirror.Certificate().Leaf.SerialNumber.String() != old
	})
	if err := c.mirror.Certificate().Leaf.VerifyHostname("80-abc." + domain); err != nil {
		c.t.Error(err)
	}
	return c.mirror.Certificate().Leaf.SerialNumber.String()
}

func TestOwnDNSServerAndRenewal(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var server *dns.Server
	c.await("a free port", func() bool {
		server, _ = dns.Listen(t.Context(), "127.0.0.1:0", dns.Config{Domain: domain, TXT: c.mirror.TXT, Find: func(string, netip.Addr) []netip.Addr { return nil }})
		return server != nil
	})
	c.start(func(ctx context.Context) { _ = server.Serve(ctx) })
	c.startCA(server.Addr().String(), 10*time.Second)
	c.lead()
	c.awaitCertificate(c.awaitCertificate(""))
	c.await("the stored copy", func() bool { return acme.NewMirror(nil, c.dir+"/copy", c.log).Certificate() != nil })
}

func TestExternalDNSServer(t *testing.T) {
	t.Parallel()
	const key = "HMAC-SHA256:Acme:" + keySecret
	for name, tc := range map[string]struct {
		key, hook, failure string
		aliases            map[string]string
	}{
		"update":      {key: key},
		"delegation":  {key: key, aliases: map[string]string{recordName: "a." + zoneName, "a." + zoneName: "b." + otherZone}},
		"wildcard":    {key: key, aliases: map[string]string{"*." + domain + ".": "balancer.cloud.test."}},
		"wrong key":   {key: "hmac-sha256:acme:d3Jvbmc=", failure: "with NOTAUTH; check acme-dns-key"},
		"hook":        {hook: `case $1 in present) printf %s "$3" >"$2" ;; cleanup) rm "$2" ;; esac`},
		"broken hook": {hook: "echo no credentials >&2; exit 3", failure: "present: exit status 3: no credentials"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, z := newCluster(t), startZone(t, tc.aliases)
			if c.cfg.ACMEDNSServer, c.cfg.ACMEDNSKey = z.addr, tc.key; tc.hook != "" {
				c.cfg.ACMEHook = c.dir + "/hook"
				if err := os.WriteFile(c.cfg.ACMEHook, []byte("#!/bin/sh\ncd "+z.dir+"\n"+tc.hook), 0o700); err != nil {
					t.Fatal(err)
				}
			}
			stopCA := c.startCA(z.addr, 24*time.Hour)
			stopLeader := c.lead()
			if tc.failure != "" {
				c.await("the error", func() bool { return strings.Contains(c.logged(), tc.failure) })
				c.await("the published error", func() bool { return strings.Contains(c.mirror.Failure(), tc.failure) })
				return
			}
			first := c.awaitCertificate("")
			if len(must(os.ReadDir(z.dir))) > 0 {
				t.Error("the TXT record remains")
			}

			// The next leader publishes the stored certificate, without the CA.
			stopLeader()
			stopCA()
			_ = c.docs.Delete(t.Context(), "state")
			c.await("an empty mirror", func() bool { return c.mirror.Certificate() == nil })
			c.lead()
			if next := c.awaitCertificate(""); next != first {
				t.Errorf("the next leader has certificate %s, want %s", next, first)
			}
		})
	}
}

// TestFailedRenewal stops the CA. The error must be published beside the old certificate, until another CA issues one.
func TestFailedRenewal(t *testing.T) {
	t.Parallel()
	c, z := newCluster(t), startZone(t, nil)
	c.cfg.ACMEDNSServer, c.cfg.ACMEDNSKey = z.addr, "hmac-sha256:acme:"+keySecret
	stopCA := c.startCA(z.addr, 10*time.Second)
	stopLeader := c.lead()
	c.awaitCertificate("")
	stopCA()
	c.await("the error", func() bool { return strings.Contains(c.mirror.Failure(), "connection refused") })
	old := c.awaitCertificate("")

	stopLeader()
	c.cfg = new(*c.cfg)
	c.startCA(z.addr, 24*time.Hour)
	c.lead()
	c.awaitCertificate(old)
	if failure := c.mirror.Failure(); failure != "" {
		t.Errorf("the error remains after a renewal: %s", failure)
	}
}

// TestResolverCachesWildcard uses a resolver that never sees the TXT record, as if it had cached the wildcard's CNAME record for its name.
func TestResolverCachesWildcard(t *testing.T) {
	t.Parallel()
	wildcard := map[string]string{"*." + domain + ".": "balancer.cloud.test."}
	c, z, stale := newCluster(t), startZone(t, wildcard), startZone(t, wildcard)
	c.startCA(z.addr, 24*time.Hour)
	c.cfg.ACMEDNSServer, c.cfg.ACMEDNSKey, c.cfg.ACMEResolvers = z.addr, "hmac-sha256:acme:"+keySecret, []string{stale.addr}
	c.lead()
	c.awaitCertificate("")
}
