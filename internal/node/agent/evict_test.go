package agent

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// lowOnDisk returns connected nodes that reject sandboxes for lack of space after setFull(true). All have w.image for a template.
func lowOnDisk(t *testing.T, count int) (nodes []*node, w *peerNetwork, setFull func(bool)) {
	t.Helper()
	w = newPeerNetwork()
	disk := &fakeDisk{reserve: 2 << 30, used: 0.5}
	disk.setFull(false)
	for range count {
		m := newTestHost(t)
		m.near, m.disk = w, disk
		if len(nodes) == 0 {
			w.image = m.realImages("image")
		} else {
			m.realImages("")
		}
		nodes = append(nodes, m.boot())
		nodes[len(nodes)-1].fetchImage(w.image, w.add(nodes[0])...)
	}
	synctest.Wait()
	return nodes, w, disk.setFull
}

func (n *node) evictRequest(digest string, peers []*agentv1.Peer) *agentv1.EvictImageRequest {
	n.m.server.mu.Lock()
	defer n.m.server.mu.Unlock()
	return &agentv1.EvictImageRequest{ImageDigest: digest, Peers: peers, Copies: 1, Epoch: n.m.server.epoch}
}

// evicts sends a request, and checks that the response matches the node's disk.
func (n *node) evicts(req *agentv1.EvictImageRequest) bool {
	n.m.t.Helper()
	resp, err := n.EvictImage(n.m.t.Context(), req)
	if _, missing := n.images.Path(req.GetImageDigest()); err != nil || resp.GetEvicted() != (missing != nil) {
		n.m.t.Errorf("eviction: %v, %v; the image: %v", resp, err, missing)
	}
	return resp.GetEvicted()
}

func (n *node) unused() []string {
	n.m.t.Helper()
	resp, err := n.ListUnusedImages(n.m.t.Context(), &agentv1.ListUnusedImagesRequest{})
	n.m.check(err)
	return resp.GetImageDigests()
}

func on(digest string) func(*agentv1.CreateRequest) {
	return func(r *agentv1.CreateRequest) { r.ImageDigest = digest }
}

// whileConfirming calls do after each confirmation has been decided, before its response is complete.
func (w *peerNetwork) whileConfirming(do func()) {
	w.wrap = func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
			if next.ServeHTTP(out, r); strings.HasSuffix(r.URL.Path, "/retained") {
				do()
			}
		})
	}
}

func TestEvictLeastRecentlyUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, w, _ := lowOnDisk(t, 2)
		keeper, n := nodes[0], nodes[1]
		m, peers := n.m, w.add(keeper)
		one, two := keeper.compose(w.image, "one"), keeper.compose(w.image, "two")
		for _, digest := range []string{one, two} {
			<-time.After(time.Minute)
			keeper.fetchImage(digest)
			n.fetchImage(digest, peers...)
		}
		<-time.After(time.Minute)
		m.check(n.kill(n.create(on(one))))
		<-time.After(minUnused - time.Second)
		if got := n.unused(); len(got) > 0 || n.Load().GetLowDisk() || n.evicts(n.evictRequest(two, peers)) {
			t.Errorf("with enough space, the node lists %v, reports low space or evicts", got)
		}

		n.down()
		m.disk.used = lowDiskShare
		n = m.boot()
		if diff := cmp.Diff([]string{w.image, two}, n.unused()); diff != "" || !n.Load().GetLowDisk() {
			t.Errorf("load %v; unused images (-want +got):\n%s", n.Load(), diff)
		}
		if n.evicts(n.evictRequest(one, peers)) || !n.evicts(n.evictRequest(two, peers)) {
			t.Error("want only the image that was not used recently to be evicted")
		}

		n.down()
		n = m.boot()
		if got := m.server.registered.GetImageDigests(); len(got) != 2 {
			t.Errorf("registered %v, want two images", got)
		}
		n.create(on(two), func(r *agentv1.CreateRequest) { r.Peers = peers })
		n.verify()
	})
}

func TestEvictionSparesImage(t *testing.T) {
	type scene struct {
		n, keeper *node
		w         *peerNetwork
		req       *agentv1.EvictImageRequest
	}
	for name, prepare := range map[string]func(s scene){
		"":          func(scene) {},
		"a sandbox": func(s scene) { s.n.create(on(s.w.image)) },
		"a checkpoint": func(s scene) {
			id := s.n.create(on(s.w.image))
			_, err := s.n.save(id, "snap-1", kindMemory)
			s.n.m.check(err)
			s.n.m.check(s.n.kill(id))
		},
		"a push": func(s scene) {
			s.n.m.images.slowPush = true
			_, err := s.n.Push(s.n.m.t.Context(), &agentv1.PushRequest{BuildId: "p", ImageDigest: s.w.image, Destination: "oci:/x"})
			s.n.m.check(err)
		},
		"a hold during the confirmation": func(s scene) { s.w.whileConfirming(func() { s.n.artifacts.Holds.Hold(s.w.image) }) },
		"no peers":                       func(s scene) { s.req.Peers = nil },
		"only itself":                    func(s scene) { s.req.Peers = s.w.add(s.n) },
		"one peer named twice":           func(s scene) { s.req.Peers, s.req.Copies = s.w.add(s.keeper, s.keeper), 2 },
		"a disconnected node":            func(s scene) { clear(s.w.nodes) },
		"a peer that does not confirm":   func(s scene) { s.w.wrap = wholeImagesOnly },
		"a cordoned peer":                func(s scene) { s.keeper.m.server.cordon(true); <-time.After(time.Minute) },
		"a peer that lost the file":      func(s scene) { s.n.m.check(s.keeper.images.Remove(s.n.m.t.Context(), s.w.image)) },
		"a peer that has it for a sandbox only": func(s scene) {
			s.keeper.create(on(s.w.image))
			_, err := s.keeper.RemoveTemplate(s.n.m.t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: template, ImageDigest: s.w.image})
			s.n.m.check(err)
		},
		"a failover during the confirmation": func(s scene) {
			s.w.whileConfirming(func() {
				s.n.m.server.mu.Lock()
				s.n.m.server.epoch++
				s.n.m.server.mu.Unlock()
				s.n.servers[0].wakeup <- struct{}{}
				<-time.After(time.Second)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes, w, setFull := lowOnDisk(t, 2)
				s := scene{n: nodes[1], keeper: nodes[0], w: w, req: nodes[1].evictRequest(w.image, w.add(nodes[0]))}
				prepare(s)
				setFull(true)
				if got := s.n.evicts(s.req); got != (name == "") {
					t.Errorf("evicted: %v", got)
				}
			})
		})
	}
}

// TestConcurrentEvictions has every node evict because of the others, as servers with stale views could request. No node deletes before all
// have a response.
func TestConcurrentEvictions(t *testing.T) {
	for count := 2; count <= 3; count++ {
		synctest.Test(t, func(t *testing.T) {
			nodes, w, setFull := lowOnDisk(t, count)
			setFull(true)
			w.whileConfirming(func() { <-time.After(time.Second) })
			var evicted atomic.Int64
			var all sync.WaitGroup
			for i, n := range nodes {
				req := n.evictRequest(w.image, w.add(nodes[(i+1)%count]))
				all.Go(func() {
					if n.evicts(req) {
						evicted.Add(1)
					}
				})
				synctest.Wait()
			}
			all.Wait()
			if got := evicted.Load(); got != int64(count-1) {
				t.Errorf("%d of %d nodes evicted the image, want all but the last", got, count)
			}
		})
	}
}

// TestCreateWaitsForEviction sends a create while its image is being deleted.
func TestCreateWaitsForEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, w, _ := lowOnDisk(t, 2)
		n := nodes[1]
		done, _ := n.artifacts.Holds.Exclude(w.image)
		var create sync.WaitGroup
		create.Go(func() { n.create(on(w.image), func(r *agentv1.CreateRequest) { r.Peers = w.add(nodes[0]) }) })
		<-time.After(time.Second)
		n.m.check(n.images.Remove(t.Context(), w.image))
		done()
		create.Wait()
		n.m.check(n.imageStore().Verify(t.Context(), w.image))
	})
}

func TestInvalidEviction(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		for _, req := range []*agentv1.EvictImageRequest{
			{ImageDigest: "../x", Copies: 1},
			{ImageDigest: digestOf("one")},
			{ImageDigest: digestOf("one"), BucketCopy: wire.ImageCopy(digestOf("two"), nil, "build")},
		} {
			if _, err := n.EvictImage(m.t.Context(), req); codeOf(err) != connect.CodeInvalidArgument {
				m.t.Errorf("%v: %v, want an invalid argument", req, err)
			}
		}
	})
}
