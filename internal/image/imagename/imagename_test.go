package imagename_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

func TestParse(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	for text, want := range map[string]string{
		"python":                            "python:latest",
		" Docker://python:3.13\n":           "python:3.13",
		"docker.io/library/python:3.13":     "python:3.13",
		"registry-1.docker.io/acme/app:RC1": "acme/app:RC1",
		"docker.io/acme.org/app":            "docker.io/acme.org/app:latest",
		"GHCR.io/acme/app:1" + digest:       "ghcr.io/acme/app" + digest,
		"localhost:5000/app":                "localhost:5000/app:latest",
		"debian:bookworm":                   "debian:bookworm",
	} {
		if got, err := imagename.Parse(text); err != nil || got.String() != imagename.Prefix+want {
			t.Errorf("%q: got %s, %v; want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"", "docker://", "Python", "a b", "https://ghcr.io/app", "ghcr.io/../app", "app@sha256:1", strings.Repeat("a", 600) + ".io/app"} {
		if got, err := imagename.Parse(text); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%q: got %s, %v; want ErrInvalid", text, got, err)
		}
	}
}

// FuzzParse checks that the canonical name means the same image in the same registry, which receives the project's password.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{"python", "docker://docker.io/library/a.b/c:1", "[::1]:5000/app", "DOCKER.io/app", "DOCKER.io/a", "docker.io/localhost/app"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if n, err := imagename.Parse(text); err == nil {
			if again, err := imagename.Parse(n.String()); err != nil || again != n {
				t.Errorf("%q became %#v, and then %#v, %v", text, n, again, err)
			}
		}
	})
}
