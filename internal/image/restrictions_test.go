package image

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/image/registry"
)

// TestRestrictedCallerDeniedLocalRegistry checks that a restricted caller can neither pull from nor push to a registry on this host.
func TestRestrictedCallerDeniedLocalRegistry(t *testing.T) {
	asked := 0
	host := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { asked++; quietRegistry().ServeHTTP(w, r) }))
	s := newStore(t, nil)
	by := registry.Restrictions{Restricted: true}
	if _, err := s.Build(t.Context(), Request{Sources: []string{host + "/app:1"}, Restrictions: by}, nil); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("pull: %v", err)
	}
	made, err := s.Build(t.Context(), Request{Sources: []string{"dir:" + t.TempDir()}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Push(t.Context(), PushRequest{Digest: made.Digest, Destination: host + "/app:1", Restrictions: by}, nil); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("push: %v", err)
	}
	if asked > 0 {
		t.Errorf("the registry received %d requests", asked)
	}
	own := serve(t, quietRegistry())
	ref := push(t, own, "app:1", testImage(t))
	open := newStore(t, func(cfg *Config) { cfg.Registry.Outbound = safedial.Rules{Allowed: []string{host, own}} })
	if _, err := open.Build(t.Context(), Request{Sources: []string{ref}, Restrictions: by}, nil); err != nil {
		t.Errorf("allowed registry: %v", err)
	}
}

// TestNoLoginIgnoresHostCredentials pulls a private image with the credentials that `docker login` stored on the host.
func TestNoLoginIgnoresHostCredentials(t *testing.T) {
	host := serve(t, basicAuth(quietRegistry(), "me", "secret"))
	ref := push(t, host, "private:1", testImage(t))
	dir := t.TempDir()
	login := fmt.Sprintf(`{"auths":{%q:{"username":"me","password":"secret"}}}`, host)
	if err := os.WriteFile(filepath.Join(dir, "config.json"), []byte(login), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("DOCKER_CONFIG", dir)
	s := newStore(t, nil)
	if _, err := s.Build(t.Context(), Request{Sources: []string{ref}}, nil); err != nil {
		t.Errorf("with the host's credentials: %v", err)
	}
	if _, err := s.Build(t.Context(), Request{Sources: []string{ref}, Restrictions: registry.Restrictions{NoLogin: true}}, nil); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("with NoLogin: %v", err)
	}
}
