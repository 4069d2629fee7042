package image

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// imageWithConfig returns the test image with a different configuration.
func imageWithConfig(t *testing.T, config v1.Config) v1.Image {
	t.Helper()
	img, err := mutate.Config(testImage(t), config)
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// TestSameFilesKeepSeparateConfigs builds images that differ only in their configuration.
func TestSameFilesKeepSeparateConfigs(t *testing.T) {
	host := serve(t, quietRegistry())
	s := newStore(t, nil)
	digests := map[string]bool{}
	for repo, config := range map[string]v1.Config{
		"a:1": {Env: []string{"TOKEN=secret-of-a"}, Entrypoint: []string{"a"}, Labels: map[string]string{LabelStart: "serve a"}},
		"b:1": {Env: []string{"PATH=/b"}, User: "b", WorkingDir: "/b", Cmd: []string{"b"}},
		"b:2": {},
	} {
		ref := push(t, host, repo, imageWithConfig(t, config))
		want := RunConfig{
			Env: config.Env, User: config.User, WorkDir: config.WorkingDir, Entrypoint: config.Entrypoint, Cmd: config.Cmd, Labels: config.Labels,
		}
		img, err := s.Build(t.Context(), Request{Sources: []string{ref}}, nil)
		if diff := cmp.Diff(want, img.Config); err != nil || diff != "" || img.Source != "docker://"+ref {
			t.Errorf("%s: built from %s: %v\n%s", ref, img.Source, err, diff)
		}
		digests[img.Digest] = true
		said, err := s.Describe(t.Context(), Request{Sources: []string{ref}})
		if diff := cmp.Diff(Built{Source: img.Source, Resolved: img.Resolved, Config: want}, said); err != nil || diff != "" {
			t.Errorf("%s: described: %v\n%s", ref, err, diff)
		}
	}
	if len(digests) != 1 {
		t.Errorf("the same files gave the images %v", digests)
	}
	assertNoLeftovers(t, s)
}

func TestDescribeUnreachable(t *testing.T) {
	s := newStore(t, nil)
	dir := t.TempDir()
	missing := "dir:" + filepath.Join(dir, "none")
	if _, err := s.Describe(t.Context(), Request{Sources: []string{missing}}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("missing source: %v", err)
	}
	for _, second := range []string{"dir:" + dir, "debian:bookworm"} {
		said, err := s.Describe(t.Context(), Request{Sources: []string{missing, second}})
		if err != nil || said.Source != second {
			t.Errorf("%s: %+v, %v", second, said, err)
		}
	}
}

// TestRecordedByVersion01 reads the record of an image as version 0.1 wrote it.
func TestRecordedByVersion01(t *testing.T) {
	s := newStore(t, nil)
	img := base(t, s)
	if _, err := s.Recorded(t.Context(), img.Digest); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("record in the current format: %v", err)
	}
	old, err := os.ReadFile(filepath.Join("testdata", "version-0.1.json"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(imageDir(s, img.Digest), "image.json"), old, 0o600); err != nil {
		t.Fatal(err)
	}
	want := Built{
		Source: "docker://127.0.0.1:5055/a:1", Resolved: "127.0.0.1:5055/a@sha256:" + hex64(),
		Config: RunConfig{Env: []string{"TOKEN=secret-of-a"}, WorkDir: "/a", Labels: map[string]string{"team": "a"}},
	}
	got, err := s.Recorded(t.Context(), img.Digest)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
}
