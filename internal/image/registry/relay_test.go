package registry

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// newRelay returns a relay for a mirror that has nothing, followed by one that is below /hub, needs a token and redirects blobs. requests
// counts the requests to the latter.
func newRelay(tb testing.TB) (relay *HubRelay, requests *atomic.Int32) {
	tb.Helper()
	requests = new(atomic.Int32)
	empty := httptest.NewServer(http.NotFoundHandler())
	tb.Cleanup(empty.Close)
	full := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch auth := r.Header.Get("Authorization"); {
		case auth != "" && auth != "Bearer anonymous", r.Header.Get("Cookie") != "", r.Method != http.MethodGet && r.Method != http.MethodHead:
			tb.Errorf("the mirror received %s %s with %v", r.Method, r.URL, r.Header)
		case r.URL.Path == "/token":
			_, _ = io.WriteString(w, `{"token": "anonymous"}`)
		case r.URL.Path == "/storage":
			http.ServeContent(w, r, "", time.Time{}, strings.NewReader("layer"))
		case r.URL.Path != "/v2/" && !strings.HasPrefix(path.Clean(r.URL.Path), "/v2/hub/"), r.URL.RawQuery != "":
			tb.Errorf("the mirror received a request for %s", r.URL)
		case auth == "":
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		case strings.Contains(r.URL.Path, "/library/app/blobs/"):
			http.Redirect(w, r, "/storage", http.StatusTemporaryRedirect)
		case r.URL.Path == "/v2/hub/library/app/manifests/1":
			w.Header().Set("Set-Cookie", "session=secret")
			_, _ = io.WriteString(w, "manifest as "+r.Header.Get("Accept"))
		default:
			http.NotFound(w, r)
		}
	}))
	tb.Cleanup(full.Close)
	return New(Config{Mirrors: []string{"docker.io=" + empty.URL, "ghcr.io=" + full.URL + "/ghcr", "docker.io=" + full.URL + "/hub"}}).HubRelay(), requests
}

func TestHubRelay(t *testing.T) {
	type result struct {
		Status  int
		Body    string
		Relayed bool
	}
	relay, requests := newRelay(t)
	for request, want := range map[string]result{
		"GET /v2/": {Status: http.StatusOK},
		"GET /v2/library/app/manifests/1?ns=docker.io":                {http.StatusOK, "manifest as index", true},
		"HEAD /v2/library/app/manifests/1":                            {http.StatusOK, "", true},
		"GET /v2/library/app/blobs/sha256:" + strings.Repeat("a", 64): {http.StatusPartialContent, "yer", true},
		"GET /v2/library/app/manifests/2":                             {Status: http.StatusNotFound, Relayed: true},
		"PUT /v2/library/app/manifests/1":                             {Status: http.StatusMethodNotAllowed},
		"POST /v2/library/app/blobs/uploads/":                         {Status: http.StatusMethodNotAllowed},
		"GET /v2/_catalog":                                            {Status: http.StatusNotFound},
		"GET /v2/library/app/tags/list":                               {Status: http.StatusNotFound},
		"GET /v2/a/../../ghcr/app/manifests/1":                        {Status: http.StatusNotFound},
		"GET /v2/a/%2e%2e/%2e%2e/ghcr/app/manifests/1":                {Status: http.StatusNotFound},
		"GET /storage": {Status: http.StatusNotFound},
	} {
		method, target, _ := strings.Cut(request, " ")
		w, r, before := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), method, target, http.NoBody), requests.Load()
		r.Header = http.Header{"Accept": {"index"}, "Range": {"bytes=2-"}, "Authorization": {"Basic dXNlcg=="}, "Cookie": {"a=b"}}
		relay.ServeHTTP(w, r)
		got := result{Status: w.Code, Relayed: requests.Load() > before}
		if w.Code < http.StatusBadRequest {
			got.Body = w.Body.String()
		}
		if diff := cmp.Diff(want, got); diff != "" || w.Header().Get("Set-Cookie") != "" {
			t.Errorf("%s: headers %v, and (-want +got):\n%s", request, w.Header(), diff)
		}
	}
	if New(Config{Mirrors: []string{"ghcr.io=mirror.invalid"}}).HubRelay() != nil {
		t.Error("a relay without a mirror of Docker Hub")
	}
}

// FuzzHubRelay checks that no path leads out of the mirror's own.
func FuzzHubRelay(f *testing.F) {
	f.Add("/v2/library/app/manifests/1")
	f.Add("/v2/a/../../b/blobs/c")
	relay, _ := newRelay(f)
	f.Fuzz(func(t *testing.T, path string) {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", http.NoBody)
		r.URL.Path = path
		relay.ServeHTTP(httptest.NewRecorder(), r)
	})
}
