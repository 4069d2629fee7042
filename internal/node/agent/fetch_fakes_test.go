package agent

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	rpclink "github.com/cloister-dev/cloister/internal/rpc/link"
)

// The fake's images are only names. Images that are transferred between nodes are in realImages.
func (f *fakeImages) Open(_ context.Context, digest string) (store.Image, *os.File, error) {
	return store.Image{}, nil, errdefs.NotFoundf("image %s has no file", digest)
}

func (f *fakeImages) Import(_ context.Context, digest string) (*store.Import, error) {
	return nil, errdefs.Unsupportedf("image %s cannot be got", digest)
}

func (f *fakeImages) WriteIndex(_ context.Context, digest string, _ io.Writer) error {
	return errdefs.NotFoundf("image %s has no file", digest)
}

func (f *fakeImages) MarkUsed(string) {}

func (f *fakeImages) LastUse(string) (time.Time, bool) { return time.Time{}, false }

func (r realImages) MarkUsed(digest string) { r.store.MarkUsed(digest) }

func (r realImages) LastUse(digest string) (time.Time, bool) { return r.store.LastUse(digest) }

func (f *fakeImages) SweepPartial(context.Context) error { return nil }

// realImages has images with contents, and those of the fake.
type realImages struct {
	*fakeImages
	store *image.Store
}

func (r realImages) Open(ctx context.Context, digest string) (store.Image, *os.File, error) {
	return r.store.Open(ctx, digest)
}

func (r realImages) Import(ctx context.Context, digest string) (*store.Import, error) {
	return r.store.Import(ctx, digest)
}

func (r realImages) WriteIndex(ctx context.Context, digest string, w io.Writer) error {
	return r.store.WriteIndex(ctx, digest, w)
}

func (r realImages) SweepPartial(ctx context.Context) error { return r.store.SweepPartial(ctx) }

func (r realImages) Get(ctx context.Context, digest string) (store.Image, error) {
	if im, err := r.store.Get(ctx, digest); err == nil {
		return im, nil
	}
	return r.fakeImages.Get(ctx, digest)
}

func (r realImages) Path(digest string) (string, error) {
	if path, err := r.store.Path(digest); err == nil {
		return path, nil
	}
	return r.fakeImages.Path(digest)
}

func (r realImages) List(ctx context.Context) ([]store.Image, error) {
	all, err := r.store.List(ctx)
	if err != nil {
		return nil, err
	}
	more, err := r.fakeImages.List(ctx)
	return append(all, more...), err
}

func (r realImages) Remove(ctx context.Context, digest string) error {
	if err := r.store.Remove(ctx, digest); err == nil {
		return nil
	}
	return r.fakeImages.Remove(ctx, digest)
}

// realImages gives a host images with contents, and optionally creates one.
func (m *testHost) realImages(content string) (digest string) {
	m.t.Helper()
	s, err := image.New(image.Config{Dir: filepath.Join(m.dir, "images")})
	m.check(err)
	m.check(s.Recover(m.t.Context()))
	m.files = func(f *fakeImages) images { return realImages{f, s} }
	if content == "" {
		return ""
	}
	dir := m.t.TempDir()
	m.check(os.WriteFile(filepath.Join(dir, "content"), []byte(content), 0o600))
	im, err := s.Build(diskclaim.Without(m.t.Context()), image.Request{Sources: []string{"dir:" + dir}}, nil)
	m.check(err)
	return im.Digest
}

func (r realImages) Damages(ctx context.Context) int { return r.store.Damages(ctx) }

// peerNetwork connects nodes to each other.
type peerNetwork struct {
	mu    sync.Mutex
	nodes map[types.NodeID]*node
	dials int
	// granted means that a real server issues grants.
	granted bool
	// image is one that the first node has.
	image string
	// spoil may wrap the dialing side of each connection.
	spoil func(net.Conn) net.Conn
	// wrap may wrap the handler of each connection.
	wrap func(http.Handler) http.Handler
}

func newPeerNetwork() *peerNetwork { return &peerNetwork{nodes: map[types.NodeID]*node{}} }

// add makes nodes reachable, and returns them as peers.
func (w *peerNetwork) add(nodes ...*node) (out []*agentv1.Peer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range nodes {
		w.nodes[n.node] = n
		out = append(out, &agentv1.Peer{NodeId: string(n.node), Address: string(n.node)})
	}
	return out
}

func (w *peerNetwork) DialPeer(ctx context.Context, id types.NodeID, _ string) (net.Conn, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dials++
	n := w.nodes[id]
	if n == nil {
		return nil, errdefs.NotFoundf("node %s is not known", id)
	}
	if !w.granted { // a server needs no grant
		ctx = rpclink.WithMember(ctx, types.Member{Role: types.RoleServer})
	}
	near, far := net.Pipe()
	srv := &http.Server{Handler: n.Artifacts(), BaseContext: func(net.Listener) context.Context { return context.WithoutCancel(ctx) }}
	if w.wrap != nil {
		srv.Handler = w.wrap(srv.Handler)
	}
	go func() { _ = srv.Serve(&oneConn{conn: far}) }() // exits with the listener
	if w.spoil != nil {
		near = w.spoil(near)
	}
	return near, nil
}

// count returns the number of dials.
func (w *peerNetwork) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.dials
}

// oneConn is a listener that has one connection.
type oneConn struct{ conn net.Conn }

func (l *oneConn) Accept() (net.Conn, error) {
	if l.conn == nil {
		return nil, io.EOF
	}
	c := l.conn
	l.conn = nil
	return c, nil
}

func (l *oneConn) Close() error { return nil }

func (l *oneConn) Addr() net.Addr { return &net.UnixAddr{} }

// failingConn is a connection that fails after a number of bytes.
type failingConn struct {
	net.Conn
	left int
}

func (b *failingConn) Read(p []byte) (int, error) {
	if b.left <= 0 {
		_ = b.Close() // so that the other side sees it too
		return 0, errors.New("connection reset")
	}
	n, err := b.Conn.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}

// checkpoints returns the ids of the checkpoints that a node has.
func (n *node) checkpoints() (ids []string) {
	for _, m := range n.saves.List() {
		ids = append(ids, m.ID)
	}
	return slices.Clip(ids)
}

// recordOf returns a sandbox's record.
func (n *node) recordOf(id types.SandboxID) journal.Record {
	n.m.t.Helper()
	in, ok := n.get(id)
	if !ok {
		n.m.t.Fatalf("sandbox %s is not on the node", id)
	}
	return in.record()
}

// dialsAs identifies the node that dials, as its certificate would.
type dialsAs struct {
	transfer.Peers
	node types.NodeID
}

func (d dialsAs) DialPeer(ctx context.Context, id types.NodeID, address string) (net.Conn, error) {
	return d.Peers.DialPeer(rpclink.WithMember(ctx, types.Member{Role: types.RoleNode, ID: string(d.node)}), id, address)
}
