// Package imagename parses the names of images in registries, and gives equivalent names one spelling. It has no state.
package imagename

import (
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Prefix distinguishes an image name from a template name: python:3.13 is valid as either.
const Prefix = "docker://"

const (
	dockerHub = "docker.io"
	maxLen    = 512
)

// Name is an image name in canonical form.
type Name struct {
	// Registry is a host with an optional port.
	Registry string
	// repository omits what Docker Hub's names imply. version is ":TAG" or "@DIGEST".
	repository, version string
}

// Has reports whether text starts with Prefix, ignoring case and white space.
func Has(text string) bool {
	text = strings.TrimSpace(text)
	return len(text) >= len(Prefix) && strings.EqualFold(text[:len(Prefix)], Prefix)
}

// Parse parses a name with or without Prefix. Errors: ErrInvalid.
func Parse(text string) (Name, error) {
	if text = strings.TrimSpace(text); Has(text) {
		text = text[len(Prefix):]
	}
	invalid := func() (Name, error) {
		return Name{}, errdefs.Invalidf("image name %.200q: expected [REGISTRY/]REPOSITORY[:TAG|@DIGEST] with a lowercase repository, such as python:3.13", text)
	}
	ref, err := name.ParseReference(text)
	if err != nil || strings.Contains(text, "//") {
		return invalid()
	}
	registry, err := ParseRegistry(ref.Context().RegistryStr())
	path := ref.Context().RepositoryStr()
	if err != nil || strings.Contains("/"+path+"/", "/.") || strings.Contains("/"+path+"/", "//") {
		return invalid()
	}
	n := Name{Registry: registry, repository: registry + "/" + path, version: ":" + ref.Identifier()}
	if _, ok := ref.(name.Digest); ok {
		n.version = "@" + ref.Identifier()
	}
	if registry == dockerHub {
		n.repository = shortest(path)
	}
	if len(n.String()) > maxLen {
		return invalid()
	}
	return n, nil
}

// shortest returns the usual spelling of a repository on Docker Hub.
func shortest(path string) string {
	owner, rest, nested := strings.Cut(path, "/")
	switch {
	case owner == "library" && len(rest) > 1 && !strings.Contains(rest, "/"):
		return rest
	case len(path) == 1: // as Parse spells it without the registry
		return "library/" + path
	case nested && (owner == "localhost" || strings.Contains(owner, ".")): // it would be read as a registry
		return dockerHub + "/" + path
	}
	return path
}

// ParseRegistry returns the canonical form of a registry's host or URL. Errors: ErrInvalid.
func ParseRegistry(text string) (string, error) {
	host := strings.ToLower(strings.TrimSpace(text))
	host = strings.TrimSuffix(strings.TrimPrefix(strings.TrimPrefix(host, "https://"), "http://"), "/")
	host = strings.TrimSuffix(strings.TrimSuffix(host, "/v1"), "/v2")
	if _, err := name.NewRegistry(host, name.StrictValidation); err != nil || strings.Trim(host, "abcdefghijklmnopqrstuvwxyz0123456789.-_:[]") != "" {
		return "", errdefs.Invalidf("registry %.200q: expected a host with an optional port, such as ghcr.io", text)
	}
	if host == name.DefaultRegistry || host == "registry-1.docker.io" {
		return dockerHub, nil
	}
	return host, nil
}

// String returns the name with Prefix.
func (n Name) String() string { return Prefix + n.repository + n.version }

// Pinned reports whether the name has a digest, so that its image never changes.
func (n Name) Pinned() bool { return strings.HasPrefix(n.version, "@") }

// At returns the name of a digest in the same repository.
func (n Name) At(digest string) Name {
	n.version = "@" + digest
	return n
}
