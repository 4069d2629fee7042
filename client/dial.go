package client

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/net/http/httpproxy"
)

const dialTimeout = 5 * time.Second

// NewTransport returns an HTTP transport for a daemon and its sandboxes. It resolves names below localhost to the loopback address,
// regardless of the system's resolver (RFC 6761, section 6.3).
func NewTransport() *http.Transport {
	return &http.Transport{
		Proxy: proxyFor, DialContext: dial, ForceAttemptHTTP2: true, MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute,
	}
}

func belowLocalhost(host string) bool {
	return strings.HasSuffix(strings.ToLower(strings.TrimSuffix(host, ".")), ".localhost")
}

// proxyFor returns the proxy from the environment. Names below localhost use no proxy.
func proxyFor(r *http.Request) (*url.URL, error) {
	if belowLocalhost(r.URL.Hostname()) {
		return nil, nil //nolint:nilnil // like http.ProxyFromEnvironment
	}
	return httpproxy.FromEnvironment().ProxyFunc()(r.URL) // the cloister binary disables the function of net/http
}

func dial(ctx context.Context, network, addr string) (net.Conn, error) {
	d := &net.Dialer{Timeout: dialTimeout}
	host, port, err := net.SplitHostPort(addr)
	if err != nil || !belowLocalhost(host) {
		return d.DialContext(ctx, network, addr)
	}
	conn, err := d.DialContext(ctx, network, net.JoinHostPort("127.0.0.1", port))
	if err == nil {
		return conn, nil
	}
	conn, err6 := d.DialContext(ctx, network, net.JoinHostPort("::1", port))
	if err6 == nil {
		return conn, nil
	}
	return nil, errors.Join(err, err6)
}
