package image

import (
	"path/filepath"
	"regexp"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Kind is the type of a source.
type Kind string

// The kinds of source. All except KindRegistry read this host's files or run its commands. The server authorizes their use before a request
// reaches this package.
const (
	KindRegistry      Kind = "registry"
	KindOCI           Kind = "oci"
	KindDockerArchive Kind = "docker-archive"
	KindDir           Kind = "dir"
	KindDebian        Kind = "debian"
)

// Scratch is the source of the empty image. As in Docker, no registry is contacted for it.
const Scratch = "docker://scratch"

const maxSource = 4096

// Source is the origin of a root file system.
type Source struct {
	Kind Kind
	// Ref is a registry reference, an absolute path or a suite.
	Ref string
}

// String returns the form that ParseSource accepts.
func (s Source) String() string {
	if s.Kind == KindRegistry {
		return "docker://" + s.Ref
	}
	return string(s.Kind) + ":" + s.Ref
}

// ParseSource parses a source: "oci:PATH" (a layout directory or a tar of one), "docker-archive:PATH" (the output of docker save),
// "dir:PATH", "debian:SUITE" (built with debootstrap), or a registry reference such as "python:3.13" or "localhost:5000/base". Paths must
// be absolute. The prefix "docker://" forces a registry reference: "docker://debian:bookworm" is the image, and "debian:bookworm" is the
// suite.
func ParseSource(text string) (Source, error) {
	if len(text) > maxSource || strings.ContainsRune(text, 0) {
		return Source{}, errdefs.Invalidf("image source %.64q... has %d bytes or a zero byte; at most %d bytes are allowed",
			text, len(text), maxSource)
	}
	kind, ref, _ := strings.Cut(text, ":")
	switch kind := Kind(kind); kind {
	case KindOCI, KindDockerArchive, KindDir:
		if !filepath.IsAbs(ref) {
			return Source{}, errdefs.Invalidf("image source %q: %q is not an absolute path", text, ref)
		}
		return Source{Kind: kind, Ref: filepath.Clean(ref)}, nil
	case KindDebian:
		if !isSuite(ref) {
			return Source{}, errdefs.Invalidf("image source %q: %q is not a Debian suite; use one such as \"debian:bookworm\"",
				text, ref)
		}
		return Source{Kind: KindDebian, Ref: ref}, nil
	case KindRegistry: // not a prefix: the host of a reference such as "registry:5000/base"
	}
	ref = strings.TrimPrefix(text, "docker://")
	if _, err := name.ParseReference(ref); err != nil {
		return Source{}, errdefs.Invalidf("image source %q is not an image reference (%v) and does not start with oci:, "+
			"docker-archive:, dir: or debian:", text, err)
	}
	return Source{Kind: KindRegistry, Ref: ref}, nil
}

func isSuite(s string) bool {
	return regexp.MustCompile(`^[a-z][a-z0-9-]{0,31}$`).MatchString(s)
}

func parseSources(texts []string) ([]Source, error) {
	if len(texts) == 0 {
		return nil, errdefs.Invalidf("an image needs at least one source")
	}
	sources := make([]Source, 0, len(texts))
	for _, text := range texts {
		s, err := ParseSource(text)
		if err != nil {
			return nil, err
		}
		sources = append(sources, s)
	}
	return sources, nil
}
