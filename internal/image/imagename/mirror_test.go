package imagename

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestMirrorNames(t *testing.T) {
	for _, tt := range [][3]string{
		{"docker.io=mirror.test", "python:3", "https://mirror.test/library/python:3"},
		{" Hub.test = http://mirror.test:81/v2/hub/ ", "hub.test/a/b", "http://mirror.test:81/hub/a/b:latest"},
		{"hub.test=mirror.test", "other.test/app", ""},
		{"hub.test=mirror.test/hub", "hub.test/../private/app", ""},
	} {
		m, err := ParseMirror(tt[0])
		ref, _ := name.ParseReference(tt[1])
		got := ""
		if at, ok := m.Locate(ref); ok {
			got = at.Context().Scheme() + "://" + at.Name()
		}
		if err != nil || got != tt[2] {
			t.Errorf("%q: got %q, %v", tt, got, err)
		}
	}
	for _, bad := range []string{"", "mirror.test", "hub.test=", "=mirror.test", "hub.test=ftp://mirror.test", "hub.test=a:b@mirror.test", "hub.test=mirror.test/a b"} {
		if _, err := ParseMirror(bad); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%q: got %v", bad, err)
		}
	}
}

func FuzzParseMirror(f *testing.F) {
	f.Add("hub.test=http://mirror.test:81/hub", "hub.test/app:1")
	f.Fuzz(func(t *testing.T, mirror, image string) {
		m, err := ParseMirror(mirror)
		ref, refErr := name.ParseReference(image)
		if err != nil || refErr != nil {
			return
		}
		if at, ok := m.Locate(ref); ok && !strings.HasPrefix(at.Context().RepositoryStr(), m.path) {
			t.Errorf("%s is outside the mirror's path", at)
		}
	})
}

func TestECRHosts(t *testing.T) {
	for host, want := range map[string]string{
		"dkr.ecr.eu-1.cloud.test": "api.ecr.eu-1.cloud.test", "dkr.ecr-fips.eu-1.cloud.test": "ecr-fips.eu-1.cloud.test", "dkr-ecr.eu-1.on.test": "ecr.eu-1.api.test", "hub.test": "",
	} {
		if got, _, _ := ECR("123456789012." + host); got != want {
			t.Errorf("%s: got %q, want %q", host, got, want)
		}
	}
}
