package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/acme"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server"
)

// security is the TLS policy of the API and proxy listeners.
type security struct {
	// tls is nil if there is no certificate.
	tls *tls.Config
	// plain reports whether a connection may skip TLS. If it is nil, none may.
	plain func(net.Conn) bool
}

// security returns the TLS policy for the settings. With tls-cert, all connections use TLS. With any other certificate, plain HTTP is
// allowed on loopback, or everywhere if insecure-listen is set.
func (rs *roles) security(ctx context.Context) (security, error) {
	if rs.Roles.Server {
		if err := rs.openCertificate(ctx); err != nil {
			return security{}, err
		}
	}
	if rs.cfg.TLSCert != "" {
		cert, err := proxy.LoadCertificate(rs.cfg.TLSCert, rs.cfg.TLSKey, rs.log)
		if err != nil {
			return security{}, fmt.Errorf("load tls-cert: %w", err)
		}
		if rs.localCert != nil {
			return security{tls: rs.localCert.WithFallback(cert.TLSConfig())}, nil
		}
		return security{tls: cert.TLSConfig()}, nil
	}
	var secure *tls.Config
	if rs.localCert != nil {
		secure = rs.localCert.TLSConfig()
	}
	if rs.publicCert != nil {
		secure = rs.publicCert.TLSConfig(secure)
	}
	if secure == nil {
		return security{}, nil
	}
	plain := isLoopbackConn
	if rs.cfg.InsecureListen {
		plain = func(net.Conn) bool { return true }
	}
	return security{tls: secure, plain: plain}, nil
}

// buildPublicCertificate prepares this host's copy of the certificate that the leader obtains with ACME.
func (rs *roles) buildPublicCertificate(context.Context) (err error) {
	var source acme.Source
	switch {
	case rs.server != nil:
		source = acme.FromStore(rs.server.store.Documents(acme.DocumentKind))
	case rs.group != nil:
		source = acme.FromStore(rs.group.peer.Local.Documents(acme.DocumentKind))
		_, err = acme.NewIssuer(rs.cfg, nil, rs.log) // invalid settings must not wait for a failover
	default:
		source = acme.FromLeader(rs.member.link.HTTPClient(), link.BaseURL)
	}
	rs.publicCert = acme.NewMirror(source, rs.path(localca.Dir, "acme.json"), rs.log)
	rs.metrics.MustRegister(rs.publicCert.Collector())
	return errors.Join(err, os.MkdirAll(rs.path(localca.Dir), 0o700))
}

// describePublicCertificate describes the certificate from ACME, or else the one in the file tls-cert.
func (rs *roles) describePublicCertificate() server.PublicCertificate {
	out := server.PublicCertificate{Source: "tls-cert", Name: "*." + socket.Hostname(proxyDomain(rs.cfg))}
	var cert *tls.Certificate
	if rs.publicCert != nil {
		out.Source, out.Failure, cert = "acme", rs.publicCert.Failure(), rs.publicCert.Certificate()
	} else if pair, err := tls.LoadX509KeyPair(rs.cfg.TLSCert, rs.cfg.TLSKey); err != nil {
		out.Failure = err.Error()
	} else {
		cert = &pair
	}
	if cert != nil {
		out.NotBefore, out.NotAfter = cert.Leaf.NotBefore, cert.Leaf.NotAfter
	}
	return out
}

// isLoopbackConn reports whether a connection arrived on loopback.
func isLoopbackConn(c net.Conn) bool {
	at, ok := c.LocalAddr().(*net.TCPAddr)
	return ok && at.IP.IsLoopback()
}

// listener wraps a listener in TLS for net/http.
func (s security) listener(l net.Listener) net.Listener {
	if s.tls == nil {
		return l
	}
	return socket.Secure(l, s.tls, s.plain)
}

// otherLoopback returns the same port of 127.0.0.1 for ::1, and the reverse.
func otherLoopback(addr net.Addr) (string, bool) {
	host, port, err := net.SplitHostPort(addr.String())
	if err != nil {
		return "", false
	}
	other, ok := map[string]string{"127.0.0.1": "::1", "::1": "127.0.0.1"}[host]
	return net.JoinHostPort(other, port), ok
}

// proxyDomain returns the domain of the API's and the sandboxes' hostnames.
func proxyDomain(cfg *config.Config) string {
	if cfg.Domain != "" {
		return cfg.Domain
	}
	return localca.Domain
}

// openCertificate issues the host's own certificate. An unsuitable domain or a damaged CA is an error only if a listener would otherwise
// expose plain HTTP to other hosts.
func (rs *roles) openCertificate(ctx context.Context) error {
	own, err := localca.Open(rs.cfg.DataDir, socket.Hostname(rs.cfg.Domain), rs.log)
	if errors.Is(err, errdefs.ErrInvalid) && !rs.cfg.NeedsOwnCertificate() {
		rs.log.WarnContext(ctx, "cannot issue a certificate for the domain", slog.String("domain", rs.cfg.Domain), slog.Any("err", err))
		own, err = localca.Open(rs.cfg.DataDir, "", rs.log)
	}
	if err == nil {
		rs.localCert = own
		return nil
	}
	if rs.cfg.NeedsOwnCertificate() {
		return fmt.Errorf("issue a certificate for the API and proxy: %w", err)
	}
	rs.log.ErrorContext(ctx, "the API and proxy run without a certificate from the local CA", slog.Any("err", err))
	return nil
}
