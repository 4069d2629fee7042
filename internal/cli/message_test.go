package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// newStubWorld returns a world whose API responds with the JSON that respond returns for a path, or with 404 for "".
func newStubWorld(t *testing.T, respond func(path string) string) *world {
	t.Helper()
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := respond(r.URL.Path)
		if body == "" {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(api.Close)
	return &world{t: t, in: strings.NewReader(""), env: []string{"E2B_API_URL=" + api.URL, "E2B_API_KEY=key", "CLOISTER_DATA_DIR=" + t.TempDir()}}
}

func TestPublicCertificateIsShown(t *testing.T) {
	for _, tc := range []struct{ public, list, status string }{
		{`"expires_at": "2100-01-02T03:04:05Z"`, "2100-01-02 03:04:05", "*.example.org expires in"},
		{`"expires_at": "2001-01-02T03:04:05Z", "warning": "has expired; the CA is down"`, "has expired; the CA is down", "*.example.org has expired; the CA is down"},
		{`"warning": "has not been issued yet"`, "-  ", "*.example.org has not been issued yet"},
	} {
		w := newStubWorld(t, func(path string) string {
			return map[string]string{"/v1/status": "{}", "/v1/certificates": `{"public": {"source": "acme", "name": "*.example.org", ` + tc.public + "}}"}[path]
		})
		if out := w.must("cert", "ls"); !strings.Contains(out, "*.example.org") || !strings.Contains(out, tc.list) {
			t.Errorf("cert ls lacks %q:\n%s", tc.list, out)
		}
		if out := w.must("status"); !strings.Contains(out, tc.status) {
			t.Errorf("status lacks %q:\n%s", tc.status, out)
		}
	}
}
