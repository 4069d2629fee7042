package image

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/registry"
)

const mockLayerBytes = 200_000

// mockRegistry serves one image under several repositories.
type mockRegistry struct {
	host  string
	inner http.Handler

	mu sync.Mutex
	// intercept runs under mu, and reports whether it has responded.
	intercept func(http.ResponseWriter, *http.Request) bool
}

func newMockRegistry(t *testing.T, repositories ...string) *mockRegistry {
	t.Helper()
	m := &mockRegistry{inner: quietRegistry()}
	server := httptest.NewServer(m)
	t.Cleanup(server.Close)
	m.host = server.Listener.Addr().String()
	img, err := random.Image(mockLayerBytes, 1)
	for _, repository := range repositories {
		ref, _ := name.ParseReference(m.host + "/" + repository)
		err = cmp.Or(err, remote.Write(ref, img))
	}
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (m *mockRegistry) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.intercept == nil || !m.intercept(w, r) {
		m.inner.ServeHTTP(w, r)
	}
}

func (m *mockRegistry) set(intercept func(http.ResponseWriter, *http.Request) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.intercept = intercept
}

// layer returns the layer that a request downloads, or nil.
func (m *mockRegistry) layer(r *http.Request) []byte {
	whole := httptest.NewRecorder()
	if m.inner.ServeHTTP(whole, httptest.NewRequest(r.Method, r.URL.Path, nil)); whole.Body.Len() < mockLayerBytes {
		return nil
	}
	return whole.Body.Bytes()
}

// cutWriter sends only the start of a response.
type cutWriter struct {
	http.ResponseWriter
	left int
}

func (w *cutWriter) Write(p []byte) (int, error) {
	n, err := w.ResponseWriter.Write(p[:min(len(p), w.left)])
	if w.left -= n; n < len(p) {
		err = io.ErrShortWrite
	}
	return n, err
}

func pullStore(t *testing.T, cfg Config) *Store {
	t.Helper()
	cfg.Dir, cfg.Registry.ResponseTimeout = t.TempDir(), time.Minute
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func pullRequest(source string) Request {
	return Request{Sources: []string{source}, Unmodified: true, Restrictions: registry.Restrictions{NoLogin: true}}
}

func wantPull(t *testing.T, s *Store, req Request, kind error) (Built, error) {
	t.Helper()
	built, err := s.Build(t.Context(), req, nil)
	if !errors.Is(err, kind) {
		t.Fatalf("pull %s: got %v, want %v", req.Sources, err, kind)
	}
	return built, err
}

// TestPullResumes drops each download. The token and the signed URL of that download expire with it.
func TestPullResumes(t *testing.T) {
	for _, ranges := range []bool{true, false} {
		m, drops := newMockRegistry(t, "app"), 0
		m.set(func(w http.ResponseWriter, r *http.Request) bool {
			blob, valid := m.layer(r), strconv.Itoa(drops)
			switch {
			case r.URL.Path == "/token":
				_, _ = fmt.Fprintf(w, `{"token":%q}`, valid)
			case r.Header.Get("Authorization") != "Bearer "+valid:
				w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+m.host+`/token"`)
				w.WriteHeader(http.StatusUnauthorized)
			case blob == nil:
				return false
			case r.URL.RawQuery == "":
				http.Redirect(w, r, r.URL.Path+"?"+valid, http.StatusTemporaryRedirect)
			case r.URL.RawQuery != valid:
				w.WriteHeader(http.StatusForbidden)
			default:
				cut := &cutWriter{w, mockLayerBytes * 2 / 5}
				if drops++; !ranges {
					r.Header.Del("Range")
					cut.left *= drops
				}
				http.ServeContent(cut, r, "", time.Time{}, bytes.NewReader(blob))
			}
			return true
		})
		_, _ = wantPull(t, pullStore(t, Config{}), pullRequest(m.host+"/app"), nil)
		if m.set(nil); drops != 3 {
			t.Errorf("ranges %v: %d downloads, want 3", ranges, drops)
		}
	}
}

func TestLongRateLimitIsRemembered(t *testing.T) {
	m, s, refused := newMockRegistry(t, "app", "other"), pullStore(t, Config{}), 0
	m.set(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Header.Get("Authorization") != "" || r.URL.Path == "/v2/" {
			return false
		}
		refused++
		w.Header().Set("Retry-After", "21600")
		w.WriteHeader(http.StatusTooManyRequests)
		return true
	})
	for _, repository := range []string{"/app", "/other"} {
		_, err := wantPull(t, s, pullRequest(m.host+repository), errdefs.ErrExhausted)
		if errdefs.RetryAfter(err) < time.Hour || !strings.Contains(err.Error(), "secret create") {
			t.Errorf("got %v, with a retry after %v", err, errdefs.RetryAfter(err))
		}
	}
	req := pullRequest(m.host + "/app")
	req.Username, req.Password = "ada", "secret"
	_, _ = wantPull(t, s, req, nil)
	if m.set(nil); refused != 1 {
		t.Errorf("the registry refused %d requests, want 1", refused)
	}
}

func TestMirrorsComeFirstAndGetNoLogin(t *testing.T) {
	origin, mirror := newMockRegistry(t, "app", "private", "damaged"), newMockRegistry(t, "hub/app", "hub/damaged")
	mirror.set(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Header.Get("Authorization") != "" {
			t.Errorf("the mirror got a login for %s", r.URL)
		}
		blob := mirror.layer(r)
		if blob == nil || !strings.Contains(r.URL.Path, "damaged") {
			return false
		}
		blob[len(blob)-1]++
		_, _ = w.Write(blob)
		return true
	})
	want, _ := wantPull(t, pullStore(t, Config{}), pullRequest(origin.host+"/app"), nil)
	for repository, fromOrigin := range map[string]bool{"app": false, "private": true, "damaged": true} {
		s := pullStore(t, Config{Registry: registry.Config{Mirrors: []string{origin.host + "=" + mirror.host + "/hub"}}})
		req := pullRequest(origin.host + "/" + repository)
		req.Username, req.Password, req.Restricted = "ada", "secret", !fromOrigin
		got, _ := wantPull(t, s, req, nil)
		if (got.Digest == want.Digest) != fromOrigin || !strings.HasPrefix(got.Resolved, origin.host+"/"+repository+"@") {
			t.Errorf("%s: got %s as %s; the origin has %s", repository, got.Digest, got.Resolved, want.Digest)
		}
	}
}

func TestLookupAndPullReadTheManifestOnce(t *testing.T) {
	m, reads := newMockRegistry(t, "app"), 0
	m.set(func(_ http.ResponseWriter, r *http.Request) bool {
		reads += strings.Count(r.URL.Path, "/manifests/")
		return false
	})
	req := pullRequest(m.host + "/app")
	found, err := pullStore(t, Config{}).Resolve(t.Context(), req, true)
	req.Manifests = found.Manifests
	_, _ = wantPull(t, pullStore(t, Config{}), req, nil)
	if m.set(nil); err != nil || len(found.Layers) != 1 || reads != 1 {
		t.Errorf("layers %v, %v, after %d reads", found.Layers, err, reads)
	}
}
