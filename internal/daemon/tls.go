package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"syscall"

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
func (d *daemon) security(ctx context.Context) (security, error) {
	if d.roles.Server {
		if err := d.openCertificate(ctx); err != nil {
			return security{}, err
		}
	}
	if d.cfg.TLSCert != "" {
		cert, err := proxy.LoadCertificate(d.cfg.TLSCert, d.cfg.TLSKey, d.log)
		if err != nil {
			return security{}, fmt.Errorf("load tls-cert: %w", err)
		}
		if d.localCert != nil {
			return security{tls: d.localCert.WithFallback(cert.TLSConfig())}, nil
		}
		return security{tls: cert.TLSConfig()}, nil
	}
	var secure *tls.Config
	if d.localCert != nil {
		secure = d.localCert.TLSConfig()
	}
	if d.publicCert != nil {
		secure = d.publicCert.TLSConfig(secure)
	}
	if secure == nil {
		return security{}, nil
	}
	plain := isLoopbackConn
	if d.cfg.InsecureListen {
		plain = func(net.Conn) bool { return true }
	}
	return security{tls: secure, plain: plain}, nil
}

// buildPublicCertificate prepares this host's copy of the certificate that the leader obtains with ACME.
func (d *daemon) buildPublicCertificate(context.Context) (err error) {
	var source acme.Source
	switch {
	case d.server != nil:
		source = acme.FromStore(d.server.store.Documents(acme.DocumentKind))
	case d.group != nil:
		source = acme.FromStore(d.group.peer.Local.Documents(acme.DocumentKind))
		_, err = acme.NewIssuer(d.cfg, nil, d.log) // invalid settings must not wait for a failover
	default:
		source = acme.FromLeader(d.member.link.HTTPClient(), link.BaseURL)
	}
	d.publicCert = acme.NewMirror(source, d.path(localca.Dir, "acme.json"), d.log)
	d.metrics.MustRegister(d.publicCert.Collector())
	return errors.Join(err, os.MkdirAll(d.path(localca.Dir), 0o700))
}

// describePublicCertificate describes the certificate from ACME, or else the one in the file tls-cert.
func (d *daemon) describePublicCertificate() server.PublicCertificate {
	out := server.PublicCertificate{Source: "tls-cert", Name: "*." + socket.Hostname(proxyDomain(d.cfg))}
	var cert *tls.Certificate
	if d.publicCert != nil {
		out.Source, out.Failure, cert = "acme", d.publicCert.Failure(), d.publicCert.Certificate()
	} else if pair, err := tls.LoadX509KeyPair(d.cfg.TLSCert, d.cfg.TLSKey); err != nil {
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

// listenPublic opens a listener for clients. A loopback listener binds both 127.0.0.1 and ::1, because names under localhost resolve to
// both.
func (d *daemon) listenPublic(ctx context.Context, setting, addr string) (net.Listener, error) {
	l, err := d.listen(ctx, setting, addr)
	if err != nil {
		return nil, err
	}
	twin, ok := otherLoopback(l.Addr())
	if !ok {
		return l, nil
	}
	second, err := d.listen(ctx, setting, twin)
	if errors.Is(err, syscall.EADDRINUSE) {
		d.log.WarnContext(ctx, "another process uses this port on the other loopback address; some clients may connect to it instead",
			slog.String("addr", twin), slog.String("setting", setting))
	}
	if err != nil {
		return l, nil //nolint:nilerr // the host may support only one IP version
	}
	return socket.Join(l, second), nil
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
func (d *daemon) openCertificate(ctx context.Context) error {
	own, err := localca.Open(d.cfg.DataDir, socket.Hostname(d.cfg.Domain), d.log)
	if errors.Is(err, errdefs.ErrInvalid) && !d.cfg.NeedsOwnCertificate() {
		d.log.WarnContext(ctx, "cannot issue a certificate for the domain", slog.String("domain", d.cfg.Domain), slog.Any("err", err))
		own, err = localca.Open(d.cfg.DataDir, "", d.log)
	}
	if err == nil {
		d.localCert = own
		return nil
	}
	if d.cfg.NeedsOwnCertificate() {
		return fmt.Errorf("issue a certificate for the API and proxy: %w", err)
	}
	d.log.ErrorContext(ctx, "the API and proxy run without a certificate from the local CA", slog.Any("err", err))
	return nil
}
