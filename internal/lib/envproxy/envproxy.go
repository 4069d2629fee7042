// Package envproxy decides which HTTP requests use the proxy of HTTP_PROXY, HTTPS_PROXY and NO_PROXY.
//
// The embedded etcd always calls http.ProxyFromEnvironment for its peers, whose addresses change at run time and so cannot be listed in
// NO_PROXY. Importing this package therefore disables that function. A transport for services outside the cluster must use For.
package envproxy

import (
	"net/http"
	"net/url"
	"os"

	"golang.org/x/net/http/httpproxy"
)

// For returns the proxy for a request that leaves the cluster, or nil for a direct connection. It is safe for concurrent use.
func For(r *http.Request) (*url.URL, error) { return httpproxy.FromEnvironment().ProxyFunc()(r.URL) }

// main would be too late: the MCP SDK calls http.ProxyFromEnvironment in its own initialization. This package precedes it because Go
// initializes packages in the order of their paths, once their imports are initialized.
func init() { install() } //nolint:gochecknoinits // see above

// install makes http.ProxyFromEnvironment select no proxy, and http.DefaultTransport use For. Child processes inherit the original variables.
func install() {
	defer override("NO_PROXY", "*")()
	defer override("no_proxy", "*")()
	_, _ = http.ProxyFromEnvironment(&http.Request{URL: &url.URL{}}) // only its first call reads the variables
	if t, ok := http.DefaultTransport.(*http.Transport); ok {
		t.Proxy = For
	}
}

// override sets a variable until restore is called. Setenv fails only for an invalid name.
func override(name, value string) (restore func()) {
	old, set := os.LookupEnv(name) //nolint:forbidigo // net/http's variable, not a setting
	_ = os.Setenv(name, value)
	if set {
		return func() { _ = os.Setenv(name, old) }
	}
	return func() { _ = os.Unsetenv(name) }
}
