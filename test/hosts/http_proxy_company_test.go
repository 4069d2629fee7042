package hosts_test

import (
	"context"
	"encoding/pem"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/registry"

	"github.com/cloister-dev/cloister/test/harness"
)

// serveInterceptingProxy runs a proxy on port 3128 that requires a password, and responds for every host itself: as a registry, and with a
// page. It returns the file of its CA, which is valid for example.com.
func serveInterceptingProxy(t *testing.T, m *harness.Machine) string {
	t.Helper()
	site := http.NewServeMux()
	site.Handle("/v2/", registry.New(registry.Logger(slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo))))
	site.HandleFunc("/page", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "proxied") })
	inner := httptest.NewTLSServer(site)
	t.Cleanup(inner.Close)
	proxy := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Proxy-Authorization") != "Basic dTpw":
			w.WriteHeader(http.StatusProxyAuthRequired)
		case r.Method == http.MethodConnect:
			tunnelTo(w, inner.Listener.Addr().String())
		default:
			site.ServeHTTP(w, r)
		}
	})}
	t.Cleanup(func() { _ = proxy.Close() })
	l := persist(t, func(ctx context.Context) (net.Listener, error) { return m.Listen(ctx, ":3128") })
	go func() { _ = proxy.Serve(l) }()
	ca := filepath.Join(t.TempDir(), "ca.crt")
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: inner.Certificate().Raw}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY"})...)
	if err := os.WriteFile(ca, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return ca
}

func tunnelTo(w http.ResponseWriter, address string) {
	down, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer func() { _ = down.Close() }()
	up, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer func() { _ = up.Close() }()
	_, _ = io.WriteString(down, "HTTP/1.1 200 OK\r\n\r\n")
	go func() { _, _ = io.Copy(down, up) }()
	_, _ = io.Copy(up, down)
}

// TestCompanyProxy has the settings of docs/how-to/http-proxy.md. The proxy has a private address, and the lab has no other way out.
func TestCompanyProxy(t *testing.T) {
	const proxy, image, download = "http://u:p@proxy.test:3128", "example.com/team/tiny:1", "curl -fsS https://example.com/page"
	lab := harness.NewLab(t)
	m, gateway := lab.Machine("server"), lab.Machine("gateway")
	ca := serveInterceptingProxy(t, gateway)
	useNameServer(t, m, gateway)
	withOwnResolvConf(t, m, harness.Binary(t))
	for name, value := range map[string]string{
		"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": ".inside.test", "SSL_CERT_FILE": ca,
		"CLOISTER_SANDBOX_HTTP_PROXY": proxy, "CLOISTER_SANDBOX_CA_FILE": ca,
	} {
		t.Setenv(name, value)
	}
	m.Start("up", "--base-sources", "dir:"+harness.TinyTree(t, "curl"))
	cliOn(t, m, "template", "push", "base", image)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte("FROM "+image+"\nRUN "+download+" >/built\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cliOn(t, m, "template", "build", dir, "--name", "app")

	for _, c := range []struct{ flags, command, want string }{
		{"", download + "; curl -fsS http://example.com/page; echo ${no_proxy##*,}", "proxiedproxied.inside.test"},
		{"", "[[ $(cat $NODE_EXTRA_CA_CERTS) == *CERTIFICATE----- ]] && echo no key", "no key"},
		{"-t app", "cat /built; " + download, "proxiedproxied"},
		{"--env HTTPS_PROXY=own", "echo $HTTPS_PROXY$https_proxy", "own"},
		{"-t app --deny-out 192.0.2.1", "curl -s -x " + proxy + " http://example.com/page; echo $?$https_proxy", "7"},
	} {
		id := cliOn(t, m, strings.Fields("sandbox create "+c.flags)...)
		if got := cliOn(t, m, "sandbox", "exec", id, c.command); got != c.want {
			t.Errorf("with %q, %s printed %q, want %q", c.flags, c.command, got, c.want)
		}
	}
}
