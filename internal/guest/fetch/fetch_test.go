package fetch

import (
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

func TestDownload(t *testing.T) {
	modified, dir := time.Date(2020, 1, 2, 3, 4, 5, 0, time.UTC), t.TempDir()
	var requests atomic.Int32
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch n := requests.Add(1); {
		case r.URL.Path == "/missing":
			http.NotFound(w, r)
		case r.URL.Path == "/moved":
			http.Redirect(w, r, "/file", http.StatusFound)
		case r.URL.Path == "/busy", r.URL.Path == "/flaky" && n == 1:
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.URL.Path == "/cut", r.URL.Path == "/flaky" && n == 2:
			w.Header().Set("Content-Length", "100")
			_, _ = io.WriteString(w, "longer than the content")
		default:
			http.ServeContent(w, r, "", modified, strings.NewReader("content"))
		}
	}))
	defer server.Close()
	file, pattern := filepath.Join(dir, "file"), filepath.Join(dir, "*.crt")
	get := func(path string) error {
		requests.Store(0)
		return download(t.Context(), newClient(pattern), strings.Replace(server.URL, "//", "//ada:hunter2@", 1)+path, file, retry.Backoff{Min: 1, Max: 1})
	}
	if err := get("/file"); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("with an unknown CA: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "ca.crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"/file", "/moved", "/flaky"} {
		if err := get(path); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		text, _ := os.ReadFile(file)
		if info, err := os.Stat(file); err != nil || string(text) != "content" || !info.ModTime().Equal(modified) {
			t.Errorf("%s: %q, %+v, %v", path, text, info, err)
		}
	}
	for path, want := range map[string]int32{"/missing": 1, "/busy": attempts, "/cut": attempts} {
		if err := get(path); err == nil || strings.Contains(err.Error(), "hunter2") || requests.Load() != want {
			t.Errorf("%s: %v after %d requests; want an error without the password after %d", path, err, requests.Load(), want)
		}
	}
}
