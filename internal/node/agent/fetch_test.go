package agent

import (
	"context"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"net"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/node/s3"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// long returns incompressible text.
func long(n int) string {
	raw := make([]byte, n/2)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(raw)
	return hex.EncodeToString(raw)
}

// pair returns two connected nodes. The first has an image, and a checkpoint of a sandbox with the given amount of data.
func pair(m, other *testHost, size int) (n, to *node, w *peerNetwork) {
	w = newPeerNetwork()
	w.image = m.realImages("image")
	other.realImages("")
	m.peers, other.peers = w, w
	n, to = m.boot(), other.boot()
	id := n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = w.image })
	m.put(id, "mem", long(size))
	_, err := n.save(id, "snap-1", kindMemory)
	m.check(err)
	return n, to, w
}

func (n *node) fetch(id string, replica bool, peers ...*agentv1.Peer) (*agentv1.FetchResponse, error) {
	return n.Fetch(n.m.t.Context(), &agentv1.FetchRequest{CheckpointId: id, Peers: peers, Replica: replica})
}

func TestFetchCheckpoint(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to, w := pair(m, other, 3<<20)
		digest := w.image
		resp, err := to.fetch("snap-1", false, w.add(n)...)
		m.check(err)
		if c := resp.GetCheckpoint(); resp.GetMovedBytes() < 3<<20 || c.GetId() != "snap-1" || c.GetImageDigest() != digest {
			t.Errorf("response: %v", resp)
		}
		dials := w.count()
		resp, err = to.fetch("snap-1", false, w.add(n)...)
		if err != nil || resp.GetMovedBytes() != 0 || w.count() != dials {
			t.Errorf("fetched again: %v, %v", resp, err)
		}
		n.down()
		id := to.create(from("snap-1"), func(r *agentv1.CreateRequest) { r.ImageDigest = digest })
		if got := other.guestContents(id); got != "mem/"+long(3<<20) {
			t.Errorf("guest contents: %d bytes", len(got))
		}
		to.verify()
		to.down()
		to = other.boot()
		if r := other.server.registered; !cmp.Equal(r.GetCheckpointIds(), []string{"snap-1"}) || len(r.GetReplicaIds()) > 0 {
			t.Errorf("registered: %v", r)
		}
		_, err = to.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: "snap-1"})
		m.check(err)
		m.check(to.kill(id))
		to.eventually("the image to be deleted with its last user", func() bool { return len(to.digests()) == 1 })
	})
}

func (n *node) digests() (out []string) {
	list, err := n.images.List(context.Background())
	if err != nil {
		n.m.t.Fatal(err)
	}
	for _, im := range list {
		out = append(out, im.Digest)
	}
	return out
}

func TestFetchImage(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		other.cfg.WarmMin, other.cfg.WarmMax = 2, 2
		n, to, w := pair(m, other, 10)
		digest := w.image
		fetch := func() int64 {
			resp, err := to.Fetch(t.Context(), &agentv1.FetchRequest{
				ImageDigest: digest, TemplateId: template, Warm: wire.ResourcesToWire(small()), Peers: w.add(n),
			})
			m.check(err)
			return resp.GetMovedBytes()
		}
		if moved := fetch(); moved == 0 {
			t.Error("the first fetch transferred no data")
		}
		if moved := fetch(); moved != 0 {
			t.Errorf("the second fetch transferred %d bytes, want 0", moved)
		}
		to.eventually("the pool is filled", func() bool { ready, _ := to.pools.Count(); return ready == 2 })
		to.verify()
		to.down()
		to = other.boot()
		if r := other.server.registered; !cmp.Equal(r.GetImageDigests(), []string{digest}) {
			t.Errorf("registered: %v", r.GetImageDigests())
		}
		_, err := to.RemoveTemplate(t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: template, ImageDigest: digest})
		m.check(err)
		to.eventually("the image to be deleted with its template", func() bool { return len(to.digests()) == 1 })
	})
}

// TestCreateFetches runs concurrent creates on a node that has neither the checkpoint nor its image.
func TestCreateFetches(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to, w := pair(m, other, 1<<20)
		digest := w.image
		peers := w.add(n)
		lacking := func(r *agentv1.CreateRequest) { r.ImageDigest, r.Peers = digest, peers }
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				id := to.create(from("snap-1"), lacking)
				if got := other.guestContents(id); got != "mem/"+long(1<<20) {
					t.Errorf("guest contents: %d bytes", len(got))
				}
			})
		}
		wg.Wait()
		if w.count() != 3 {
			t.Errorf("%d connections for a checkpoint, an index and an image", w.count())
		}
		to.create(lacking)
		if w.count() != 3 {
			t.Error("fetched an artifact that the node already has")
		}
		to.verify()
		req := request()
		req.CheckpointId, req.Peers, req.ImageDigest = "unknown", peers, digest
		if _, err := to.Create(t.Context(), req); codeOf(err) != connect.CodeNotFound {
			t.Errorf("from an artifact without a source: %v", err)
		}
	})
}

func TestFetchReplica(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to, w := pair(m, other, 10)
		digest := w.image
		id := n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digest })
		m.put(id, "mem", "disk")
		m.check(n.pauseIt(id, kindMemory))
		saved := n.recordOf(id).Checkpoint
		resp, err := to.fetch(saved, true, w.add(n)...)
		if err != nil || resp.GetCheckpoint().GetSandboxId() != string(id) {
			t.Fatalf("%v, %v", resp, err)
		}
		_, err = to.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: saved})
		m.check(err)
		to.down()
		to = other.boot()
		if r := other.server.registered; !cmp.Equal(r.GetReplicaIds(), []string{saved}) || len(r.GetCheckpointIds()) > 0 {
			t.Errorf("registered: %v", r)
		}
		req := request()
		req.CheckpointId, req.ImageDigest = saved, digest
		if _, err := to.Create(t.Context(), req); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("a fork of a replica: %v", err)
		}
		n.down()
		gen := n.recordOf(id).Generation + 1
		_, err = to.Receive(t.Context(), &agentv1.ReceiveRequest{CheckpointId: saved, Generation: gen})
		m.check(err)
		m.check(to.activate(id, gen))
		if ids := to.artifacts.Replicas(); len(ids) > 0 {
			t.Errorf("still a replica: %v", ids)
		}
		_, err = to.Forget(t.Context(), &agentv1.ForgetRequest{Replica: saved})
		m.check(err)
		_, err = to.resumeIt(id)
		m.check(err)
		if got := other.guestContents(id); got != "mem/disk" {
			t.Errorf("guest contents: %s", got)
		}
		to.verify()
	})
}

func TestForgetReplica(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to, w := pair(m, other, 10)
		digest := w.image
		id := n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digest })
		m.check(n.pauseIt(id, kindMemory))
		saved := n.recordOf(id).Checkpoint
		_, err := to.fetch(saved, true, w.add(n)...)
		m.check(err)
		for range 2 {
			_, err = to.Forget(t.Context(), &agentv1.ForgetRequest{Replica: saved})
			m.check(err)
		}
		_, err = n.Forget(t.Context(), &agentv1.ForgetRequest{Replica: saved})
		m.check(err)
		if ids := to.checkpoints(); len(ids) > 0 {
			t.Errorf("left: %v", ids)
		}
		to.eventually("the image to be deleted", func() bool { return len(to.digests()) == 1 })
		n.verify()
	})
}

// TestFetchResumes interrupts every connection, restarts the fetching node, and finally switches to another peer.
func TestFetchResumes(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		const size = 12 << 20
		n, to, w := pair(m, other, size)
		rng := rand.New(rand.NewPCG(1, 2))
		moved := 0
		w.spoil = func(c net.Conn) net.Conn {
			k := 1<<20 + rng.IntN(3<<20)
			moved += k
			return &failingConn{c, k}
		}
		peers := w.add(n)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		_, err := to.Fetch(ctx, &agentv1.FetchRequest{CheckpointId: "snap-1", Peers: peers})
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("fetch with a short deadline: %v, want DeadlineExceeded", err)
		}
		to.down()
		to = other.boot()
		if _, err := to.fetch("snap-1", false, peers...); err != nil {
			t.Fatal(err)
		}
		if w.dials < 4 || moved > size+w.dials*(2<<20) {
			t.Errorf("transferred %d bytes over %d connections for a checkpoint of %d bytes", moved, w.dials, size)
		}
		third := newTestHost(t)
		third.realImages("")
		third.peers = w
		w.spoil = nil
		last := third.boot()
		gone := &agentv1.Peer{NodeId: "nobody"}
		n.down()
		_, err = last.fetch("snap-1", false, append([]*agentv1.Peer{gone}, w.add(to)...)...)
		m.check(err)
		same := func(n *node) string {
			h, err := n.saves.Hold("snap-1")
			m.check(err)
			defer h.Release()
			var out strings.Builder
			m.check(h.SendFrom(t.Context(), &out, "", 0))
			return out.String()
		}
		if same(last) != same(to) {
			t.Error("the checkpoint differs after a second transfer")
		}
	})
}

func TestFetchFailures(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to, w := pair(m, other, 1<<20)
		digest := w.image
		peers := w.add(n)
		gone := &agentv1.Peer{NodeId: "nobody"}
		for name, c := range map[string]struct {
			req  *agentv1.FetchRequest
			code connect.Code
		}{
			"nothing":        {&agentv1.FetchRequest{Peers: peers}, connect.CodeInvalidArgument},
			"both":           {&agentv1.FetchRequest{CheckpointId: "snap-1", ImageDigest: digest}, connect.CodeInvalidArgument},
			"bad id":         {&agentv1.FetchRequest{CheckpointId: "../x", Peers: peers}, connect.CodeInvalidArgument},
			"bad digest":     {&agentv1.FetchRequest{ImageDigest: "sha256:../x", Peers: peers}, connect.CodeInvalidArgument},
			"nobody":         {&agentv1.FetchRequest{CheckpointId: "snap-1"}, connect.CodeNotFound},
			"itself":         {&agentv1.FetchRequest{CheckpointId: "snap-1", Peers: w.add(to)}, connect.CodeNotFound},
			"no bucket":      {&agentv1.FetchRequest{CheckpointId: "snap-1", Bucket: true}, connect.CodeNotFound},
			"unknown":        {&agentv1.FetchRequest{CheckpointId: "snap-2", Peers: peers}, connect.CodeNotFound},
			"unknown image":  {&agentv1.FetchRequest{ImageDigest: digestOf("x"), Peers: peers}, connect.CodeNotFound},
			"peer is gone":   {&agentv1.FetchRequest{CheckpointId: "snap-1", Peers: []*agentv1.Peer{gone}}, connect.CodeUnavailable},
			"gone, or never": {&agentv1.FetchRequest{CheckpointId: "snap-2", Peers: append(peers, gone)}, connect.CodeUnavailable},
		} {
			if _, err := to.Fetch(t.Context(), c.req); codeOf(err) != c.code {
				t.Errorf("%s: %v, want code %v", name, err, c.code)
			}
		}
		w.spoil = func(c net.Conn) net.Conn { return &silent{Conn: c, closed: make(chan struct{})} }
		began := time.Now()
		if _, err := to.fetch("snap-1", false, peers...); codeOf(err) != connect.CodeUnavailable || time.Since(began) > 5*30*time.Second {
			t.Errorf("from a silent peer, after %v: %v", time.Since(began), err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := to.Fetch(ctx, &agentv1.FetchRequest{CheckpointId: "snap-1", Peers: peers}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a canceled context: %v", err)
		}
		synctest.Wait()
		w.spoil = nil
		_, err := to.fetch("snap-1", false, peers...)
		m.check(err)
	})
}

// silent is a connection that never delivers data.
type silent struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

func (s *silent) Read([]byte) (int, error) {
	<-s.closed
	return 0, net.ErrClosed
}

func (s *silent) Close() error {
	s.once.Do(func() { close(s.closed) })
	return s.Conn.Close()
}

// TestBucket writes a paused sandbox to an in-memory S3 service, and recovers it when no node has it.
func TestBucket(t *testing.T) {
	t.Run("readable", func(t *testing.T) { useBucket(t, func(...string) map[string][]byte { return nil }) })
	t.Run("encrypted", func(t *testing.T) {
		useBucket(t, func(names ...string) map[string][]byte {
			keys := map[string][]byte{}
			for _, name := range names {
				keys[name] = []byte("key of " + name)
			}
			return keys
		})
	})
}

func newBucket(t *testing.T) *s3.Bucket {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket("kept"); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	t.Cleanup(srv.Close)
	b, err := s3.New(s3.Config{
		Endpoint: srv.URL, Bucket: "kept", Prefix: "c", Region: "us-east-1", AccessKey: "key", SecretKey: "secret", Transport: srv.Client().Transport,
	})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func useBucket(t *testing.T, keys func(names ...string) map[string][]byte) {
	t.Helper()
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 6<<20)
	digest := w.image
	id := n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digest })
	m.put(id, "mem", "disk")
	m.check(n.pauseIt(id, kindMemory))
	saved := n.recordOf(id).Checkpoint
	store := func(id string) int64 {
		resp, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id, Keys: keys(id, digest)})
		m.check(err)
		return resp.GetMovedBytes()
	}
	if moved := store("snap-1"); moved < 6<<20 {
		t.Errorf("the first store uploaded only %d bytes", moved)
	}
	if moved := store("snap-1"); moved != 0 {
		t.Errorf("the second store uploaded %d bytes, want 0", moved)
	}
	if moved := store(saved); moved == 0 || moved > 1<<20 {
		t.Errorf("uploaded %d bytes for a small checkpoint whose image is already stored", moved)
	}
	gen := n.recordOf(id).Generation + 1
	n.down()
	if files := keys(saved, digest); files != nil {
		if _, err := to.Receive(t.Context(), &agentv1.ReceiveRequest{CheckpointId: saved, Bucket: true, Generation: gen}); err == nil {
			t.Error("Receive succeeded without the encryption key")
		}
	}
	_, err := to.Receive(t.Context(), &agentv1.ReceiveRequest{CheckpointId: saved, Bucket: true, Generation: gen, Keys: keys(saved, digest)})
	m.check(err)
	m.check(to.activate(id, gen))
	_, err = to.resumeIt(id)
	m.check(err)
	if got := other.guestContents(id); got != "mem/disk" {
		t.Errorf("guest contents: %s", got)
	}
	req := from("snap-1")
	fork := to.create(req, func(r *agentv1.CreateRequest) { r.ImageDigest, r.Bucket, r.Keys = digest, true, keys(digest, "snap-1") })
	if got := other.guestContents(fork); got != "mem/"+long(6<<20) {
		t.Errorf("fork contents: %d bytes", len(got))
	}
	for i, id := range []string{saved, "snap-1", "snap-1"} {
		_, err := to.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: id, Bucket: true})
		m.check(err)
		left, err := b.List(t.Context(), "")
		if err != nil || i == 0 && len(left) < 4 || i > 0 && len(left) > 0 {
			t.Errorf("left in the bucket after %d: %v, %v", i, left, err)
		}
	}
	to.verify()
	if _, err := to.fetch("other", false); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("fetch of an unknown checkpoint: %v", err)
	}
}
