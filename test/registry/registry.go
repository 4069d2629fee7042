// Package registry is an OCI registry for tests. It is safe for concurrent use.
package registry

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// User is the only user of a registry with a password.
const User = "reader"

// Registry serves images from memory until its test ends.
type Registry struct {
	// Addr is its address on the test host's loopback.
	Addr string
	// Downloads counts the requests for layers and configurations.
	Downloads atomic.Int64

	tb       testing.TB
	password string
	handler  http.Handler
}

// New starts a registry, which is public if the password is empty.
func New(tb testing.TB, password string) *Registry {
	tb.Helper()
	r := &Registry{tb: tb, password: password, handler: registry.New(registry.Logger(slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)))}
	s := httptest.NewServer(r)
	tb.Cleanup(s.Close)
	r.Addr = s.Listener.Addr().String()
	return r
}

// Serve also serves the registry on a listener, and takes the results of a call that opens one.
func (r *Registry) Serve(l net.Listener, err error) {
	r.tb.Helper()
	if err != nil {
		r.tb.Fatal(err)
	}
	s := httptest.NewUnstartedServer(r)
	_ = s.Listener.Close() // unused
	s.Listener = l
	s.Start()
	r.tb.Cleanup(s.Close)
}

// ServeHTTP implements http.Handler.
func (r *Registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if user, given, _ := req.BasicAuth(); r.password != "" && (user != User || given != r.password) {
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		http.Error(w, `{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}`, http.StatusUnauthorized)
		return
	}
	if req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/blobs/") {
		r.Downloads.Add(1)
	}
	r.handler.ServeHTTP(w, req)
}

// Push stores an image as REPOSITORY:TAG, and returns its full name.
func (r *Registry) Push(as string, img v1.Image) string {
	r.tb.Helper()
	to, err := name.ParseReference(r.Addr+"/"+as, name.Insecure)
	if err == nil {
		err = remote.Write(to, img, remote.WithAuth(&authn.Basic{Username: User, Password: r.password}), remote.WithContext(r.tb.Context()))
	}
	if err != nil {
		r.tb.Fatalf("push %s: %v", as, err)
	}
	return to.String()
}

// Image returns an image with a layer for each directory.
func Image(tb testing.TB, config v1.Config, dirs ...string) v1.Image {
	tb.Helper()
	img, err := mutate.Config(empty.Image, config)
	if err != nil {
		tb.Fatal(err)
	}
	for _, dir := range dirs {
		file := filepath.Join(tb.TempDir(), "layer.tar")
		if out, err := exec.CommandContext(tb.Context(), "tar", "-C", dir, "--mode=a+rX", "-cf", file, ".").CombinedOutput(); err != nil {
			tb.Fatalf("pack %s: %v: %s", dir, err, out)
		}
		layer, err := tarball.LayerFromFile(file, tarball.WithCompressedCaching)
		if err == nil {
			img, err = mutate.AppendLayers(img, layer)
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
	return img
}
