package acme

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

const (
	// Path is where the leader serves the state to proxies.
	Path = "/acme/state"

	stateDocument = "state"
	pollInterval  = time.Second
	fetchTimeout  = 10 * time.Second
)

// state is what the Issuer publishes.
type state struct {
	// PEM has the private key and the certificate chain.
	PEM []byte `json:"pem,omitempty"`
	// Challenge is the TXT record of _acme-challenge.DOMAIN.
	Challenge string `json:"challenge,omitempty"`
	// Failure is the error of the last attempt to obtain a certificate. A new certificate clears it.
	Failure string `json:"failure,omitempty"`

	cert *tls.Certificate
	text []byte
}

// Source returns the published state.
type Source func(context.Context) ([]byte, error)

// FromStore is the source of a server.
func FromStore(docs Documents) Source {
	return func(ctx context.Context) ([]byte, error) {
		text, err := docs.Get(ctx, stateDocument)
		if errors.Is(err, errdefs.ErrNotFound) {
			return []byte("{}"), nil
		}
		return text, err
	}
}

// ServeHTTP serves Path. The caller must admit only proxies, because the response has the private key.
func (s Source) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	text, err := s(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_, _ = bytes.NewReader(text).WriteTo(w) // the proxy polls again
}

// FromLeader is the source of a proxy.
func FromLeader(c *http.Client, baseURL string) Source {
	return func(ctx context.Context) ([]byte, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, baseURL+Path, nil)
		if err != nil {
			return nil, err
		}
		resp, err := c.Do(req)
		if err != nil {
			return nil, err
		}
		defer func() { _ = resp.Body.Close() }() // only read
		if resp.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("the server responded with %s; check that acme is set on all servers", resp.Status)
		}
		return io.ReadAll(resp.Body)
	}
}

// Mirror is a host's copy of the published state. It is safe for concurrent use.
type Mirror struct {
	source  Source
	file    string
	log     *slog.Logger
	current atomic.Pointer[state]
}

// NewMirror returns a mirror that stores its copy in file, so that the host can restart without a server.
func NewMirror(source Source, file string, log *slog.Logger) *Mirror {
	m := &Mirror{source: source, file: file, log: log}
	m.current.Store(&state{})
	if text, err := os.ReadFile(file); err == nil { //nolint:gosec // in the data directory
		_ = m.apply(text) // the next poll replaces a damaged file
	}
	return m
}

// Run polls the source until ctx is done.
func (m *Mirror) Run(ctx context.Context) {
	const tolerated = 10 // polls fail during a start and an election
	for again, failures := true, 0; again; again = retry.Wait(ctx, pollInterval) {
		if err := m.poll(ctx); err == nil {
			failures = 0
		} else if failures++; failures == tolerated {
			m.log.WarnContext(ctx, "cannot fetch the public certificate; retrying", slog.Any("err", err))
		}
	}
}

func (m *Mirror) poll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	before := m.current.Load()
	text, err := m.source(ctx)
	if err != nil || bytes.Equal(text, before.text) {
		return err
	}
	if err := m.apply(text); err != nil {
		return err
	}
	if now := m.current.Load(); now.cert != nil && !bytes.Equal(now.PEM, before.PEM) {
		m.log.InfoContext(ctx, "public certificate loaded", slog.Any("names", now.cert.Leaf.DNSNames), slog.Time("until", now.cert.Leaf.NotAfter))
	}
	return durable.Write(m.file, text, 0o600)
}

func (m *Mirror) apply(text []byte) error {
	s := &state{text: text}
	if err := json.Unmarshal(text, s); err != nil {
		return err
	}
	if len(s.PEM) > 0 {
		cert, err := tls.X509KeyPair(s.PEM, s.PEM)
		if err != nil {
			return err
		}
		s.cert = &cert
	}
	m.current.Store(s)
	return nil
}

// Certificate returns nil until the CA has issued one.
func (m *Mirror) Certificate() *tls.Certificate { return m.current.Load().cert }

// Failure returns the error of the leader's last attempt to obtain a certificate, or "" if that succeeded.
func (m *Mirror) Failure() string { return m.current.Load().Failure }

// TXT returns the TXT record of a name below the domain, or "".
func (m *Mirror) TXT(host string) string {
	if host != "_acme-challenge" {
		return ""
	}
	return m.current.Load().Challenge
}

// TLSConfig serves the certificate. If local is not nil, it serves other names, and all names until there is a certificate.
func (m *Mirror) TLSConfig(local *tls.Config) *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"}, GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		switch cert := m.Certificate(); {
		case cert != nil && (local == nil || cert.Leaf.VerifyHostname(hello.ServerName) == nil):
			return cert, nil
		case local != nil:
			return local.GetCertificate(hello)
		}
		return nil, errors.New("the public certificate has not been issued yet")
	}}
}

// Collector returns the metric of the certificate's expiry.
func (m *Mirror) Collector() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_acme_certificate_expiry_timestamp_seconds", Help: "Time at which this host's public certificate expires, or 0 if it has none yet. Only with the acme setting.",
	}, func() float64 {
		if cert := m.Certificate(); cert != nil {
			return float64(cert.Leaf.NotAfter.Unix())
		}
		return 0
	})
}
