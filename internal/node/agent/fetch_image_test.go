package agent

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	rpclink "github.com/cloister-dev/cloister/internal/rpc/link"
)

const (
	// baseBytes is the size of the base of related images. fewBytes is more than the difference between two of them.
	baseBytes = 3 << 20
	fewBytes  = 64 << 10
)

func (n *node) imageStore() *image.Store {
	r, _ := n.images.(realImages)
	return r.store
}

// compose creates an image that adds small files to another one.
func (n *node) compose(base string, names ...string) string {
	n.m.t.Helper()
	var buf bytes.Buffer
	w := tar.NewWriter(&buf)
	for _, name := range names {
		n.m.check(w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: int64(len(name))}))
		_, err := w.Write([]byte(name))
		n.m.check(err)
	}
	n.m.check(w.Close())
	r := n.imageStore().NewRecorder()
	layer, err := r.Add(diskclaim.Without(n.m.t.Context()), &buf)
	n.m.check(errors.Join(err, r.Close()))
	im, err := n.imageStore().Compose(diskclaim.Without(n.m.t.Context()), base, []string{layer.Digest}, nil)
	n.m.check(err)
	return im.Digest
}

// fetchImage fetches and verifies a template's image, and returns the bytes transferred.
func (n *node) fetchImage(digest string, peers ...*agentv1.Peer) int64 {
	n.m.t.Helper()
	resp, err := n.Fetch(n.m.t.Context(), &agentv1.FetchRequest{ImageDigest: digest, TemplateId: template, Peers: peers})
	n.m.check(err)
	n.m.check(n.imageStore().Verify(n.m.t.Context(), digest))
	return resp.GetMovedBytes()
}

// withBase returns two connected nodes that both have the image w.image.
func withBase(m, other *testHost) (n, to *node, w *peerNetwork) {
	w = newPeerNetwork()
	w.image = m.realImages(long(baseBytes))
	other.realImages("")
	m.peers, other.peers = w, w
	n, to = m.boot(), other.boot()
	to.fetchImage(w.image, w.add(n)...)
	return n, to, w
}

// wholeImagesOnly rejects all other routes.
func wholeImagesOnly(next http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /images/{digest}", next)
	return mux
}

func TestFetchOnlyMissingBytes(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to, w := withBase(m, other)
		if moved := to.fetchImage(n.compose(w.image, "a", "z"), w.add(n)...); moved == 0 || moved > fewBytes {
			t.Errorf("transferred %d bytes for two small files", moved)
		}

		w.wrap = wholeImagesOnly
		if moved := to.fetchImage(n.compose(w.image, "b"), w.add(n)...); moved < baseBytes {
			t.Errorf("transferred %d bytes from an old node, want the whole image", moved)
		}

		w.wrap = nil
		seed, err := to.images.Path(w.image)
		m.check(errors.Join(err, os.Chmod(seed, 0o600)))
		f, err := os.OpenFile(seed, os.O_WRONLY, 0)
		m.check(err)
		_, err = f.WriteAt([]byte("damage"), baseBytes/2)
		m.check(errors.Join(err, f.Close()))
		if moved := to.fetchImage(n.compose(w.image, "c"), w.add(n)...); moved < baseBytes {
			t.Errorf("transferred %d bytes with a damaged seed, want the whole image", moved)
		}
	})
}

// TestConcurrentFetchesShareTheBase requests several templates on one base from a node that has none of them.
func TestConcurrentFetchesShareTheBase(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		w, begun := newPeerNetwork(), make(chan struct{})
		base := m.realImages(long(baseBytes))
		other.realImages("")
		m.peers, other.peers = w, w
		n, to := m.boot(), other.boot()
		w.wrap = func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
				if !strings.HasSuffix(r.URL.Path, "/index") {
					<-begun
				}
				next.ServeHTTP(out, r)
			})
		}
		var fetches sync.WaitGroup
		var moved atomic.Int64
		for _, digest := range []string{n.compose(base, "a"), base, n.compose(n.compose(base, "b"), "c")} {
			fetches.Go(func() { moved.Add(to.fetchImage(digest, w.add(n)...)) })
		}
		synctest.Wait()
		close(begun)
		if fetches.Wait(); moved.Load() >= 2*baseBytes {
			m.t.Errorf("transferred %d bytes for three images on a base of %d", moved.Load(), baseBytes)
		}
	})
}

func TestFetchOnlyMissingBytesFromBucket(t *testing.T) {
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := withBase(m, other)
	for name, c := range map[string]struct {
		key   []byte
		noIdx bool
	}{"readable": {}, "encrypted": {key: []byte("key")}, "old": {noIdx: true}} {
		digest := n.compose(w.image, "a-"+name, "usr/"+name, "z-"+name)
		keys := map[string][]byte{digest: c.key}
		_, err := n.save(n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digest }), name, kindMemory)
		m.check(err)
		_, err = n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: name, Keys: keys})
		m.check(err)
		if c.noIdx {
			m.check(b.Remove(t.Context(), "images/"+strings.TrimPrefix(digest, "sha256:")+"/index"))
		}
		resp, err := to.Fetch(t.Context(), &agentv1.FetchRequest{ImageDigest: digest, TemplateId: template, Bucket: true, Keys: keys})
		m.check(errors.Join(err, to.imageStore().Verify(t.Context(), digest)))
		if moved := resp.GetMovedBytes(); moved > fewBytes != c.noIdx {
			t.Errorf("%s: transferred %d bytes", name, moved)
		}
	}
}

func TestInvalidRanges(t *testing.T) {
	bubble(t, func(m *testHost) {
		digest := m.realImages("image")
		n := m.boot()
		for name, list := range map[string][]int64{
			"negative": {-1, 1}, "empty": {0, 0}, "overlapping": {0, 10, 9, 10}, "beyond the end": {0, 1 << 40}, "overflowing": {1 << 62, 1 << 62}, "cut": {0},
		} {
			body, err := binary.Append(nil, binary.BigEndian, list)
			m.check(err)
			got := httptest.NewRecorder()
			n.Artifacts().ServeHTTP(got, httptest.NewRequestWithContext(rpclink.WithMember(m.t.Context(), types.Member{Role: types.RoleServer}), http.MethodPost, "/images/"+digest+"/ranges", bytes.NewReader(body)))
			if got.Code != http.StatusBadRequest {
				m.t.Errorf("%s: status %d, want 400", name, got.Code)
			}
		}
	})
}
