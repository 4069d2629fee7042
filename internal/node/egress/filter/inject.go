package filter

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

// maxUpstreams limits the upstream connections of one session. An HTTP/2 client needs several if the server has only HTTP/1.
const maxUpstreams = 16

// decryptedConn is the connection below a guest's TLS session with the filter. It has its own transport, so that no two guests share an
// upstream connection.
type decryptedConn struct {
	net.Conn
	// from replays the ClientHello.
	from      io.Reader
	name      string
	session   *session
	transport *http.Transport
}

func (c *decryptedConn) Read(p []byte) (int, error) { return c.from.Read(p) }

// Close ends the session.
func (c *decryptedConn) Close() error {
	c.session.close()
	c.transport.CloseIdleConnections()
	return nil
}

// decrypt completes the guest's handshake in the server's place, and passes the connection to the HTTP server.
func (f *Filter) decrypt(ctx context.Context, s *session, name string, hello []byte) error {
	ctx, cancel := context.WithTimeout(ctx, headTimeout)
	defer cancel()
	values, _, err := s.sandbox.awaitCredentials(ctx)
	if err != nil {
		return err
	}
	cert, err := values.certificate(name)
	if err != nil {
		return err
	}
	c := &decryptedConn{Conn: s.guest, from: io.MultiReader(bytes.NewReader(hello), s.guest), name: name, session: s, transport: f.newTransport(s)}
	c.transport.TLSClientConfig = &tls.Config{RootCAs: f.currentRoots(), MinVersion: tls.VersionTLS12}
	guest := tls.Server(c, &tls.Config{Certificates: []tls.Certificate{*cert}, NextProtos: []string{"h2", "http/1.1", "http/1.0"}, SessionTicketsDisabled: true})
	if err := guest.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS handshake with the sandbox, which may not trust the egress CA: %w", err)
	}
	if guest.ConnectionState().NegotiatedProtocol == "h2" {
		c.transport.ForceAttemptHTTP2, c.transport.MaxConnsPerHost, c.transport.MaxIdleConnsPerHost = true, maxUpstreams, maxUpstreams
	}
	f.requests.put(guest)
	return nil
}

// serve forwards one request with the injected headers. The transport verifies the server's certificate first, and follows no redirects.
func (c *decryptedConn) serve(w http.ResponseWriter, r *http.Request) {
	s := c.session
	s.requests.Add(1)
	defer s.requests.Add(-1)
	if name, _ := types.ParseHostName(strings.TrimSuffix(r.Host, ":443")); name != c.name || r.Method == http.MethodConnect {
		const reason = "the request is not for the host of the TLS handshake"
		s.deny(r.Host, policy.Decision{}, reason)
		http.Error(w, "cloister: "+reason, http.StatusMisdirectedRequest)
		return
	}
	ctx, cancel := s.context(r.Context())
	defer cancel()
	fail := func(w http.ResponseWriter, _ *http.Request, err error) {
		if ctx.Err() == nil {
			s.fail(err)
		}
		http.Error(w, "cloister: "+err.Error(), http.StatusBadGateway)
	}
	headers, err := s.sandbox.awaitHeaders(ctx, c.name)
	if err != nil {
		fail(w, r, err)
		return
	}
	if strings.EqualFold(r.Method, http.MethodTrace) || strings.EqualFold(r.Method, "TRACK") { // the response would repeat them
		headers = nil
	}
	forward(w, r.WithContext(ctx), &httputil.ReverseProxy{Transport: c.transport, ErrorHandler: fail, Rewrite: func(p *httputil.ProxyRequest) {
		rewrite(p, c.name)
		p.Out.URL.Scheme = "https"
		for name, value := range headers {
			p.Out.Header.Set(name, value)
		}
	}})
}

// currentRoots returns the CAs that verify upstream servers. It loads them on first use.
func (f *Filter) currentRoots() *x509.CertPool {
	f.mu.RLock()
	load := f.roots
	f.mu.RUnlock()
	return load()
}

func loadRoots(extra string) *x509.CertPool {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	roots.AppendCertsFromPEM([]byte(extra))
	return roots
}
