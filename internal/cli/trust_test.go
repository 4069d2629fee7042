package cli

import (
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

// TestCertFileIsTrusted hides SSL_CERT_FILE from crypto/x509, which ignores it on macOS and Windows.
func TestCertFileIsTrusted(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "[]") }))
	defer server.Close()
	unready := httptest.NewServer(http.NotFoundHandler())
	defer unready.Close()
	ca := writeFile(t, "ca.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	for _, urls := range []string{server.URL, unready.URL + "," + server.URL} {
		for file, trusted := range map[string]bool{ca: true, ca + ".missing": false, "": false} {
			w := &world{t: t, env: []string{"SSL_CERT_FILE=" + file}}
			if r := w.do("node", "ls", "--api-url", urls, "--api-key", "key"); (r.code == exitOK) != trusted {
				t.Errorf("%s with file %q: exit code %d, %s", urls, file, r.code, r.err)
			}
		}
	}
}
