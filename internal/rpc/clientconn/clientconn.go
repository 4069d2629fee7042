// Package clientconn connects a client to a Cloister installation: its API, its proxy and the guest agents of its sandboxes.
//
// A Conn connects to one daemon, over the local socket or by URL. A Guest connects to one sandbox's agent, which runs processes and
// transfers files. A Guest is safe for concurrent use. A Conn is safe for concurrent use only after Open has discovered the proxy.
package clientconn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// guestPort is the port of the guest agent.
const guestPort = 49983

// Conn is a connection to one daemon and its sandboxes.
type Conn struct {
	API *client.Client
	// Local means that the connection uses this host's socket, with administrator permissions.
	Local bool

	http *http.Client
	// Session is the user whose `cloister login` session authenticates the connection; empty for an API key.
	Session string
	// base is the URL of the API.
	base string
	// where and start are for error messages: the daemon's address, and the command that starts it.
	where, start string
	// proxy is the base URL of sandbox traffic; empty until it is discovered.
	proxy string
}

// InProject returns a copy of the connection whose requests address a project.
func (c *Conn) InProject(name string) *Conn {
	other := *c
	other.API = c.API.WithProject(name)
	return &other
}

// New returns a connection to the daemon at base, authenticated with an API key. sandboxes is the proxy's URL; if it is empty, the daemon
// is queried for it. If base lists several servers, New probes them and uses one that is ready.
func New(base, key, sandboxes string) *Conn { return NewTrusting("", base, key, sandboxes) }

// NewTrusting is like New, but also trusts the CAs in a PEM file. Like Go on Linux, it ignores a file that it cannot read.
func NewTrusting(caFile, base, key, sandboxes string) *Conn {
	transport := client.NewTransport()
	if text, err := os.ReadFile(caFile); err == nil { //nolint:gosec // the user's own file
		roots, err := x509.SystemCertPool()
		if err != nil {
			roots = x509.NewCertPool()
		}
		roots.AppendCertsFromPEM(textfile.PEM(text))
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	base = choose(base, transport.Clone())
	hc := &http.Client{Transport: transport.Clone()}
	return &Conn{API: client.New(base, key).WithTransport(transport), where: base, start: "cloister up", http: hc, base: base, proxy: sandboxes}
}

// NewLocal returns a connection over a local Unix socket. start is the command that starts that daemon.
func NewLocal(socket, start string) *Conn {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}
	hc := &http.Client{Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute}}
	return &Conn{API: client.NewLocal(socket), where: socket, start: start, http: hc, base: "http://cloister", proxy: "http://cloister", Local: true}
}

// Close closes the connections that are not in use.
func (c *Conn) Close() {
	c.API.Close()
	c.http.CloseIdleConnections()
}

// UnreachableError means that the connection to the daemon failed.
type UnreachableError struct {
	where string
	err   error
	// start is the command that starts the daemon.
	start string
	// Why replaces the default message if the cause is known.
	Why string
}

func (e *UnreachableError) Error() string {
	if e.Why != "" {
		return e.Why
	}
	return fmt.Sprintf("cannot connect to a daemon at %s (%v); is `%s` running? Use --api-url and --api-key to connect to another host", e.where, e.err, e.start)
}

func (e *UnreachableError) Unwrap() error { return e.err }

// Check converts a dial error, an unknown CA or an expired session into an error with a hint. It returns other errors unchanged.
func (c *Conn) Check(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return &UnreachableError{where: c.where, err: op.Err, start: c.start}
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w; if the server uses Cloister's own CA, set SSL_CERT_FILE to a copy of its tls/bundle.pem", err)
	}
	if c.Session != "" && client.IsUnauthorized(err) {
		return errdefs.Deniedf("the session of %s at %s has expired or was revoked: run `cloister login`", c.Session, c.base)
	}
	return err
}

// viewOnlyMessage explains which role a caller needs to use a resource that it can only view.
func (c *Conn) viewOnlyMessage(what string) string {
	if c.Session != "" {
		return "user " + c.Session + " may view " + what + " here but not use them: that requires the role member, which a project owner can grant"
	}
	return "this API key may view " + what + " but not use them: that requires a key with the role sandboxes"
}

// PortURL returns the base URL of a port inside a sandbox.
func (c *Conn) PortURL(ctx context.Context, id string, port int) (string, error) {
	if c.proxy == "" {
		st, err := c.API.GetStatus(ctx)
		if err != nil {
			return "", c.Check(err)
		}
		c.proxy = st.ProxyURL
	}
	return fmt.Sprintf("%s/sandbox/%s/%d", strings.TrimSuffix(c.proxy, "/"), url.PathEscape(id), port), nil
}

// Post sends JSON to a route that API has no method for. A non-2xx response is a *client.APIError.
func (c *Conn) Post(ctx context.Context, path, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.base+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	c.API.Authorize(req)
	return success(c.http.Do(req))
}

// success converts a non-2xx response into an error.
func success(resp *http.Response, err error) (*http.Response, error) {
	if err != nil {
		return nil, err
	}
	if resp.StatusCode/100 != 2 {
		defer func() { _ = resp.Body.Close() }()
		return nil, responseError(resp)
	}
	return resp, nil
}

// responseError parses the error body from the daemon, its proxy or an agent.
func responseError(resp *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10)) // fall back to the status if the body is unreadable
	var e client.ErrorResponse
	if json.Unmarshal(body, &e) == nil && e.Message != "" {
		return &client.APIError{StatusCode: resp.StatusCode, Message: e.Message}
	}
	if text := strings.TrimSpace(string(body)); text != "" && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/plain") {
		return &client.APIError{StatusCode: resp.StatusCode, Message: fmt.Sprintf("%s: %.1000s", resp.Status, text)}
	}
	return &client.APIError{StatusCode: resp.StatusCode, Message: resp.Status}
}
