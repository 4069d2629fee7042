package imagename

import (
	"strings"

	"github.com/google/go-containerregistry/pkg/name"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Mirror is a host that serves the images of a registry.
type Mirror struct {
	registry string
	host     name.Registry
	// path precedes the repositories' names. It may be empty.
	path string
}

// ParseMirror parses REGISTRY=[http://]HOST[:PORT][/PATH]. Errors: ErrInvalid.
func ParseMirror(text string) (Mirror, error) {
	if strings.Contains(text, "@") {
		return Mirror{}, errdefs.Invalidf("a mirror's address cannot contain credentials")
	}
	from, to, _ := strings.Cut(strings.ToLower(text), "=")
	var options []name.Option
	to, plain := strings.CutPrefix(strings.TrimPrefix(strings.TrimSpace(to), "https://"), "http://")
	if plain {
		options = append(options, name.Insecure)
	}
	host, path, _ := strings.Cut(strings.TrimSuffix(to, "/")+"/", "/")
	path = strings.TrimPrefix(path, "v2/")
	registry, fromErr := ParseRegistry(from)
	host, hostErr := ParseRegistry(host)
	_, pathErr := Parse("mirror.invalid/" + path + "image")
	mirror, err := name.NewRegistry(host, options...)
	if fromErr != nil || hostErr != nil || pathErr != nil || err != nil {
		return Mirror{}, errdefs.Invalidf("mirror %.200q: expected REGISTRY=[http://]HOST[:PORT][/PATH], such as docker.io=mirror.lan:5000", text)
	}
	return Mirror{registry: registry, host: mirror, path: path}, nil
}

// Locate returns the mirror's name for an image, unless the image is in another registry.
func (m Mirror) Locate(ref name.Reference) (name.Reference, bool) {
	if n, err := Parse(ref.Name()); err != nil || n.Registry != m.registry { // Parse rejects a name that would leave the mirror's path
		return nil, false
	}
	repository := m.host.Repo(m.path, ref.Context().RepositoryStr())
	if _, pinned := ref.(name.Digest); pinned {
		return repository.Digest(ref.Identifier()), true
	}
	return repository.Tag(ref.Identifier()), true
}
