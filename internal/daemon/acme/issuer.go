// Package acme obtains and renews the cluster's wildcard certificate from a public CA.
//
// Only the leader runs an Issuer. It publishes the certificate, the pending DNS challenge and the last error as one document in the store.
// Each server and proxy polls that document with a Mirror.
package acme

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/envproxy"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// Issuer manages the certificate for *.DOMAIN.
type Issuer struct {
	// CheckInterval is how often it checks whether a renewal is due.
	CheckInterval time.Duration
	// DNSPort is the port of the zone's authoritative servers.
	DNSPort string
	// OnFailure, if set, receives the first of consecutive failures.
	OnFailure func(ctx context.Context, reason string)

	cfg   *config.Config
	docs  Documents
	log   *slog.Logger
	roots *x509.CertPool
	// mu is held while the state is updated.
	mu sync.Mutex
}

// NewIssuer returns an issuer for valid settings.
func NewIssuer(cfg *config.Config, docs Documents, log *slog.Logger) (*Issuer, error) {
	i := &Issuer{CheckInterval: certmagic.DefaultRenewCheckInterval, DNSPort: "53", cfg: cfg, docs: docs, log: log}
	if cfg.ACMECAFile == "" {
		return i, nil
	}
	text, err := os.ReadFile(cfg.ACMECAFile)
	if err != nil {
		return nil, fmt.Errorf("read acme-ca-file: %w", err)
	}
	if i.roots = x509.NewCertPool(); !i.roots.AppendCertsFromPEM(textfile.PEM(text)) {
		return nil, errdefs.Invalidf("acme-ca-file %s: it contains no PEM certificate", cfg.ACMECAFile)
	}
	return i, nil
}

// Run obtains, renews and publishes the certificate until ctx is done. It logs failures, and retries with a growing delay.
func (i *Issuer) Run(ctx context.Context) {
	cache, magic := i.newManager(ctx)
	defer cache.Stop()
	name := "*." + socket.Hostname(i.cfg.Domain)
	for err := magic.ManageAsync(ctx, []string{name}); err != nil; err = magic.ManageAsync(ctx, []string{name}) {
		i.log.ErrorContext(ctx, "cannot load the public certificate; retrying", slog.Any("err", err))
		if !retry.Wait(ctx, time.Minute) {
			return
		}
	}
	for published := ""; retry.Wait(ctx, pollInterval); {
		all := cache.AllMatchingCertificates(name)
		if len(all) == 0 || all[0].Hash() == published {
			continue
		}
		if err := i.publish(ctx, &all[0]); err == nil {
			published = all[0].Hash()
		} else if ctx.Err() == nil {
			i.log.ErrorContext(ctx, "cannot store the public certificate; retrying", slog.Any("err", err))
		}
	}
}

func (i *Issuer) newManager(ctx context.Context) (*certmagic.Cache, *certmagic.Config) {
	var magic *certmagic.Config
	log := newLogger(ctx, i.log)
	cache := certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return magic, nil }, RenewCheckInterval: i.CheckInterval, Logger: log,
	})
	magic = certmagic.New(cache, certmagic.Config{Storage: &storage{docs: i.docs}, Logger: log, DisableStorageCheck: true, OCSP: certmagic.OCSPConfig{DisableStapling: true}})
	magic.OnEvent = func(_ context.Context, event string, data map[string]any) error {
		if event == "cert_failed" && ctx.Err() == nil {
			i.publishFailure(ctx, fmt.Sprintf("%.1000v", data["error"]))
		}
		return nil
	}
	issuer := certmagic.ACMEIssuer{CA: i.cfg.ACMEDirectory, Email: i.cfg.ACMEEmail, Agreed: true, TrustedRoots: i.roots, DNS01Solver: ownServers{i}, Logger: log}
	issuer.HTTPProxy = envproxy.For
	if provider := providerOf(i.cfg); provider != nil {
		resolvers := certmagic.RecursiveNameservers(i.cfg.ACMEResolvers)
		solver := &certmagic.DNS01Solver{DNSManager: certmagic.DNSManager{DNSProvider: followAliases(provider, resolvers), Resolvers: i.cfg.ACMEResolvers, Logger: log}}
		issuer.DNS01Solver = externalServers{solver, resolvers, i.DNSPort}
	}
	magic.Issuers = []certmagic.Issuer{certmagic.NewACMEIssuer(magic, issuer)}
	return cache, magic
}

func (i *Issuer) publish(ctx context.Context, cert *certmagic.Certificate) error {
	text, err := certmagic.PEMEncodePrivateKey(cert.PrivateKey)
	if err != nil {
		return err
	}
	for _, der := range cert.Certificate.Certificate {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return i.update(ctx, func(s *state) {
		if !bytes.Equal(s.PEM, text) { // a new leader publishes the old certificate again
			s.PEM, s.Failure = text, ""
		}
	})
}

func (i *Issuer) publishFailure(ctx context.Context, reason string) {
	first := false
	if err := i.update(ctx, func(s *state) { first, s.Failure = s.Failure == "", reason }); err != nil {
		i.log.WarnContext(ctx, "cannot store the error of the public certificate", slog.Any("err", err))
	}
	if first && i.OnFailure != nil {
		i.OnFailure(ctx, reason)
	}
}

func (i *Issuer) update(ctx context.Context, change func(*state)) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	var s state
	before, err := FromStore(i.docs)(ctx)
	if err = errors.Join(err, json.Unmarshal(before, &s)); err != nil {
		return err
	}
	change(&s)
	after, err := json.Marshal(s)
	if err != nil || bytes.Equal(before, after) {
		return err
	}
	return i.docs.Put(ctx, stateDocument, after)
}
