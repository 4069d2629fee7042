package agent

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

const pagesBytes = 20 * mib

// pagesOf returns a large file. The files of two IDs of different lengths have the same data at different offsets.
func pagesOf(id string) string { return strings.Repeat(id, 4096) + long(pagesBytes) }

func (n *node) createWithPages(id, image string) {
	st, err := n.saves.Begin(id)
	n.m.check(err)
	for name, content := range map[string]string{"first": id, "pages": pagesOf(id), "rest": id} {
		n.m.check(os.WriteFile(filepath.Join(st.Dir(), name), []byte(content), 0o600))
	}
	_, err = n.saves.Commit(st, checkpoint.Manifest{Kind: types.CheckpointMemory, ImageDigest: image})
	n.m.check(err)
}

// fetchPages fetches a checkpoint of createWithPages, and checks its content and whether most of it was sent.
func (n *node) fetchPages(req *agentv1.FetchRequest, whole bool) {
	n.m.t.Helper()
	resp, err := n.Fetch(n.m.t.Context(), req)
	n.m.check(err)
	held, err := n.saves.Hold(req.GetCheckpointId())
	n.m.check(err)
	defer held.Release()
	got, err := os.ReadFile(filepath.Join(held.Dir, "pages"))
	n.m.check(err)
	if same := string(got) == pagesOf(held.Manifest.ID); !same || whole != (resp.GetMovedBytes() > pagesBytes/2) {
		n.m.t.Errorf("%s: fetched %d bytes; the content is correct: %t", held.Manifest.ID, resp.GetMovedBytes(), same)
	}
}

func TestFetchSkipsKnownChunks(t *testing.T) {
	n, to, w := pair(newTestHost(t), newTestHost(t), 2)
	fetch := func(id string, whole bool) {
		n.createWithPages(id, w.image)
		to.fetchPages(&agentv1.FetchRequest{CheckpointId: id, Peers: w.add(n)}, whole)
	}
	fetch("first", true)
	fetch("second", false)
	w.wrap = func(next http.Handler) http.Handler {
		released := http.NewServeMux()
		released.Handle("GET /checkpoints/{id}", next)
		return released
	}
	fetch("from-a-released-node", true)
}

func TestBucketStoresChunksOnce(t *testing.T) {
	const formatOne, first, second = "pause-s-1-a", "pause-s-2-ab", "pause-s-3-abc"
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	keys := map[string][]byte{w.image: []byte("image")}
	for _, id := range []string{formatOne, first, second} {
		keys[id] = []byte(id)
		n.createWithPages(id, w.image)
		if id == first {
			m.server.format.Store(types.CheckpointFormat)
			n.wakeReporters()
			n.eventually("the new format", n.guests.incremental.Load)
		}
		resp, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id, Keys: keys})
		if err != nil || (id == second) != (resp.GetMovedBytes() < pagesBytes/2) {
			t.Errorf("stored %d bytes for %s: %v", resp.GetMovedBytes(), id, err)
		}
	}
	chunks, err := b.List(t.Context(), "chunks/")
	m.check(err)
	if body, err := b.Get(t.Context(), chunks[0], 0, nil); err == nil {
		t.Errorf("%s is readable without a key: %v", chunks[0], body.Close())
	}
	for _, id := range []string{first, second, formatOne} {
		to.fetchPages(&agentv1.FetchRequest{CheckpointId: id, Bucket: true, Keys: keys}, true)
		m.check(to.saves.Remove(id))
		_, err := n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: id, Bucket: true})
		m.check(err)
	}
	if left, err := b.List(t.Context(), ""); err != nil || len(left) > 0 {
		t.Errorf("left in the bucket: %q, %v", left, err)
	}
}
