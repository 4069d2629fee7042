package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// pullPath matches the repository, the kind and the tag or digest of a download.
var pullPath = regexp.MustCompile(`^/v2/([a-z0-9][a-z0-9._/-]*)/(manifests|blobs)/(\w[\w.:-]*)$`)

// HubRelay serves the images of Docker Hub from its mirrors, to clients that are not trusted. It only downloads manifests and blobs, and passes
// on no credentials in either direction.
type HubRelay struct {
	client  *Client
	mirrors []imagename.Mirror
}

// HubRelay returns nil if Docker Hub has no mirror.
func (c *Client) HubRelay() *HubRelay {
	h := &HubRelay{client: c}
	for _, text := range c.cfg.Mirrors {
		if m, err := imagename.ParseMirror(text); err == nil {
			if _, ok := m.Locate(name.MustParseReference("library/any")); ok {
				h.mirrors = append(h.mirrors, m)
			}
		}
	}
	if len(h.mirrors) == 0 {
		return nil
	}
	return h
}

// ServeHTTP implements http.Handler. After any error, Docker tries Docker Hub itself.
func (h *HubRelay) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		http.Error(w, "the mirror is read-only", http.StatusMethodNotAllowed)
		return
	}
	w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
	if r.URL.Path == "/v2/" {
		return
	}
	if ref, kind, ok := parsePull(r.URL.Path); ok {
		for _, m := range h.mirrors {
			if at, ok := m.Locate(ref); ok && h.relay(w, r, at, kind) == nil {
				return
			}
		}
	}
	http.Error(w, "no mirror has it", http.StatusNotFound)
}

// parsePull returns the image of Docker Hub that a path names, and "manifests" or "blobs".
func parsePull(path string) (ref name.Reference, kind string, ok bool) {
	parts := pullPath.FindStringSubmatch(path)
	if parts == nil {
		return nil, "", false
	}
	separator := ":"
	if strings.Contains(parts[3], ":") {
		separator = "@"
	}
	ref, err := name.ParseReference(name.DefaultRegistry + "/" + parts[1] + separator + parts[3])
	return ref, parts[2], err == nil
}

// relay copies a mirror's response. After an error, it has written nothing.
func (h *HubRelay) relay(w http.ResponseWriter, r *http.Request, at name.Reference, kind string) error {
	ctx, watch := h.client.newWatch(r.Context(), at.Context().RegistryStr(), Restrictions{}) // the operator has chosen the host
	defer watch.stop()
	resp, err := download(ctx, watch, r, at, kind)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent {
		return errors.New(resp.Status)
	}
	copyHeaders(w.Header(), resp.Header, "Content-Type", "Content-Length", "Content-Range", "Docker-Content-Digest")
	w.WriteHeader(resp.StatusCode)
	if _, err := io.Copy(w, resp.Body); err != nil {
		panic(http.ErrAbortHandler) // so that the client does not take a part for the whole
	}
	return nil
}

// download repeats a request at a mirror. It gets an anonymous token if the mirror needs one, and follows redirects.
func download(ctx context.Context, via http.RoundTripper, r *http.Request, at name.Reference, kind string) (*http.Response, error) {
	repository := at.Context()
	via, err := transport.NewWithContext(ctx, repository.Registry, authn.Anonymous, transport.NewUserAgent(via, userAgent), []string{repository.Scope(transport.PullScope)})
	if err != nil {
		return nil, err
	}
	url := fmt.Sprintf("%s://%s/v2/%s/%s/%s", repository.Scheme(), repository.RegistryStr(), repository.RepositoryStr(), kind, at.Identifier())
	req, err := http.NewRequestWithContext(ctx, r.Method, url, http.NoBody) //nolint:gosec // a valid name below the operator's mirror
	if err != nil {
		return nil, err
	}
	copyHeaders(req.Header, r.Header, "Accept", "Range")
	return (&http.Client{Transport: via}).Do(req) //nolint:gosec // as above
}

func copyHeaders(to, from http.Header, keys ...string) {
	for _, key := range keys {
		if values := from.Values(key); values != nil {
			to[key] = values
		}
	}
}
