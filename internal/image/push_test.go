package image

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim/claimtest"
)

// composed makes a base and an image with two layers on it.
func composed(t *testing.T, s *Store) store.Image {
	t.Helper()
	under := base(t, s)
	r := s.NewRecorder()
	defer closeTest(t, r)
	one := record(t, r, "opt/", "", "opt/.wh.drop", "", "app/main.py", "print()", "usr/bin/python3", "py")
	two := record(t, r, "opt/", "", "opt/.wh.drop", "", "app/main.py", "print(2)", "usr/bin/python3", "py", "etc/ssh/ssh_host_key", "k")
	img, err := s.Compose(t.Context(), under.Digest, []string{one, two}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return img
}

func pushRequest(digest, to string) PushRequest {
	return PushRequest{
		Digest: digest, Destination: to, Env: map[string]string{"B": "2", "A": "1 = one"}, User: "app", WorkDir: "/app",
		Entrypoint: []string{"python"}, Cmd: []string{"main.py"}, Labels: map[string]string{"team": "a", LabelStart: "another's"},
		StartCommand: "python main.py", ReadyCommand: "true",
		Resources: types.Resources{MilliCPU: 2000, MemoryBytes: 1 << 30, DiskBytes: 5 << 30},
	}
}

// counting counts the uploads to a registry, and can inject failures.
type counting struct {
	http.Handler
	blobs, failures atomic.Int32
	// broken is how many requests get a 503 first.
	broken atomic.Int32
}

func (c *counting) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if c.broken.Load() > 0 && r.Method == http.MethodPatch {
		c.broken.Add(-1)
		c.failures.Add(1)
		http.Error(w, "not now", http.StatusServiceUnavailable)
		return
	}
	if r.Method == http.MethodPatch {
		c.blobs.Add(1)
	}
	c.Handler.ServeHTTP(w, r)
}

// TestPushRoundTrip pushes a composed image to every kind of destination, and builds from each in another store.
func TestPushRoundTrip(t *testing.T) {
	s := newStore(t, nil)
	img := composed(t, s)
	want := describe(t, s, img.Digest)
	host := serve(t, quietRegistry())
	dir := t.TempDir()
	for _, to := range []string{
		host + "/template:1", "docker://" + host + "/template:2", "oci:" + dir + "/layout", "oci:" + dir + "/layout.tar",
		"docker-archive:" + dir + "/docker.tar",
	} {
		t.Run(strings.NewReplacer(dir, "", host, "").Replace(to), func(t *testing.T) {
			var mu sync.Mutex
			var last Progress
			see := func(p Progress) {
				if !mu.TryLock() {
					t.Error("concurrent progress callbacks")
					return
				}
				defer mu.Unlock()
				if p.Fraction < last.Fraction || p.Step != "push" {
					t.Errorf("progress %+v after %+v", p, last)
				}
				last = p
			}
			if err := s.Push(t.Context(), pushRequest(img.Digest, to), see); err != nil {
				t.Fatal(err)
			}
			if last.Fraction != 1 {
				t.Errorf("the last progress is %+v", last)
			}
			elsewhere := newStore(t, nil)
			got, err := elsewhere.Build(t.Context(), Request{Sources: []string{to}}, nil)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(want, describe(t, elsewhere, got.Digest)); diff != "" {
				t.Errorf("files (-pushed +built):\n%s", diff)
			}
			if got.Digest != img.Digest {
				t.Errorf("image %s, want %s", got.Digest, img.Digest)
			}
			config := RunConfig{
				Env: []string{"A=1 = one", "B=2"}, User: "app", WorkDir: "/app", Entrypoint: []string{"python"}, Cmd: []string{"main.py"},
				Labels: map[string]string{
					"team": "a", LabelRootFS: rootFSRules, LabelStart: "python main.py", LabelReady: "true", LabelCPU: "2000",
					LabelMemory: "1073741824", LabelDisk: "5368709120",
				},
			}
			if diff := cmp.Diff(config, got.Config); diff != "" {
				t.Errorf("configuration (-want +got):\n%s", diff)
			}
			assertNoLeftovers(t, elsewhere)
		})
	}
	assertNoLeftovers(t, s)
}

func TestPushSendsOnlyWhatIsMissing(t *testing.T) {
	s := newStore(t, nil)
	img := composed(t, s)
	c := &counting{Handler: quietRegistry()}
	to := serve(t, c) + "/template:1"
	push := func(r PushRequest) int32 {
		t.Helper()
		before := c.blobs.Load()
		if err := s.Push(t.Context(), r, nil); err != nil {
			t.Fatal(err)
		}
		return c.blobs.Load() - before
	}
	if n := push(pushRequest(img.Digest, to)); n != 4 {
		t.Errorf("%d blobs were sent, want 3 layers and a configuration", n)
	}
	if n := push(pushRequest(img.Digest, to)); n != 0 {
		t.Errorf("%d blobs were sent again", n)
	}
	other := pushRequest(img.Digest, to)
	other.StartCommand = "another"
	if n := push(other); n != 1 {
		t.Errorf("%d blobs were sent, want only the changed configuration", n)
	}
	if n := push(pushRequest(img.Base, to)); n != 1 {
		t.Errorf("%d blobs were sent for the base, want only a configuration", n)
	}
	// Cached layer metadata is not enough for an empty registry.
	c.Handler = quietRegistry()
	if n := push(pushRequest(img.Digest, to)); n != 4 {
		t.Errorf("%d blobs were sent to an empty registry", n)
	}
}

func TestPushAfterBaseIsRemoved(t *testing.T) {
	s := newStore(t, nil)
	img := composed(t, s)
	if err := errors.Join(s.Remove(t.Context(), img.Base)); err != nil {
		t.Fatal(err)
	}
	c := &counting{Handler: quietRegistry()}
	to := serve(t, c) + "/template:1"
	if err := s.Push(t.Context(), pushRequest(img.Digest, to), nil); err != nil {
		t.Fatal(err)
	}
	if n := c.blobs.Load(); n != 2 {
		t.Errorf("%d blobs were sent, want one layer and a configuration", n)
	}
	got, err := newStore(t, nil).Build(t.Context(), Request{Sources: []string{to}}, nil)
	if err != nil || got.Digest != img.Digest {
		t.Errorf("built again: %s, %v; want %s", got.Digest, err, img.Digest)
	}
}

func TestPushRetries(t *testing.T) {
	s := newStore(t, nil)
	img := composed(t, s)
	c := &counting{Handler: quietRegistry()}
	c.broken.Store(2)
	if err := s.Push(t.Context(), pushRequest(img.Digest, serve(t, c)+"/template:1"), nil); err != nil {
		t.Error(err)
	}
	if c.failures.Load() != 2 {
		t.Errorf("%d requests failed, want 2", c.failures.Load())
	}
	c.broken.Store(1000)
	c.Handler = quietRegistry()
	if err := s.Push(t.Context(), pushRequest(img.Digest, serve(t, c)+"/template:1"), nil); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("a registry that stays broken: %v", err)
	}
	assertNoLeftovers(t, s)
}

func TestPushRejectsBadRequests(t *testing.T) {
	s := newStore(t, nil)
	img := base(t, s)
	host := serve(t, basicAuth(quietRegistry(), "me", "secret"))
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name   string
		change func(*PushRequest)
		want   error
	}{
		{"no image", func(r *PushRequest) { r.Digest = "sha256:" + hex64() }, errdefs.ErrNotFound},
		{"no digest", func(r *PushRequest) { r.Digest = "x" }, errdefs.ErrInvalid},
		{"no destination", func(r *PushRequest) { r.Destination = "" }, errdefs.ErrInvalid},
		{"a directory", func(r *PushRequest) { r.Destination = "dir:" + dir }, errdefs.ErrInvalid},
		{"a suite", func(r *PushRequest) { r.Destination = "debian:bookworm" }, errdefs.ErrInvalid},
		{"a relative path", func(r *PushRequest) { r.Destination = "oci:x" }, errdefs.ErrInvalid},
		{"non-OCI directory", func(r *PushRequest) { r.Destination = "oci:" + dir }, errdefs.ErrConflict},
		{"a variable without a name", func(r *PushRequest) { r.Env = map[string]string{"": "x"} }, errdefs.ErrInvalid},
		{"a wrong password", func(r *PushRequest) { r.Username, r.Password = "me", "wrong" }, errdefs.ErrDenied},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := pushRequest(img.Digest, host+"/template:1")
			tt.change(&r)
			if err := s.Push(t.Context(), r, nil); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		})
	}
	r := pushRequest(img.Digest, host+"/template:1")
	r.Username, r.Password = "me", "secret"
	if err := s.Push(t.Context(), r, nil); err != nil {
		t.Errorf("the right password: %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("left in the directory: %v, %v", left, err)
	}
	assertNoLeftovers(t, s)
}

// TestPushKeepsUnrelatedFiles pushes to existing files. An earlier archive is replaced, and any other file is preserved.
func TestPushKeepsUnrelatedFiles(t *testing.T) {
	s := newStore(t, nil)
	img := base(t, s)
	for _, kind := range []string{"oci:", "docker-archive:"} {
		file := filepath.Join(t.TempDir(), "a.tar")
		for range 2 {
			if err := s.Push(t.Context(), pushRequest(img.Digest, kind+file), nil); err != nil {
				t.Errorf("%s, new and again: %v", kind, err)
			}
		}
		if err := os.WriteFile(file, []byte("notes"), 0o600); err != nil {
			t.Fatal(err)
		}
		err := s.Push(t.Context(), pushRequest(img.Digest, kind+file), nil)
		if kept, readErr := os.ReadFile(file); !errors.Is(err, errdefs.ErrConflict) || string(kept) != "notes" || readErr != nil {
			t.Errorf("%s over a text file: %v; it now contains %.20q, %v", kind, err, kept, readErr)
		}
	}
}

func TestCancelledPush(t *testing.T) {
	s := newStore(t, nil)
	img := composed(t, s)
	dir := t.TempDir()
	for _, to := range []string{serve(t, quietRegistry()) + "/template:1", "oci:" + dir + "/layout.tar", "docker-archive:" + dir + "/docker.tar"} {
		ctx, cancel := context.WithCancelCause(t.Context())
		if err := s.Push(ctx, pushRequest(img.Digest, to), func(Progress) { cancel(errGone) }); !errors.Is(err, errGone) {
			t.Errorf("%s: %v", to, err)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("left in the directory: %v, %v", left, err)
	}
	assertNoLeftovers(t, s)
}

func TestPushIsAdmitted(t *testing.T) {
	s := newStore(t, nil)
	img, to := composed(t, s), serve(t, quietRegistry())+"/template:1"
	refusing := diskclaim.With(t.Context(), &claimtest.Limit{})
	if err := s.Push(refusing, pushRequest(img.Digest, to), nil); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("first push: %v; want a refusal", err)
	}
	if err := s.Push(t.Context(), pushRequest(img.Digest, to), nil); err != nil {
		t.Fatal(err)
	}
	// With cached digests, a layer is compressed during its upload.
	if err := s.Push(refusing, pushRequest(img.Digest, serve(t, quietRegistry())+"/template:1"), nil); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("push to another registry: %v; want a refusal", err)
	}
	assertNoLeftovers(t, s)
}
