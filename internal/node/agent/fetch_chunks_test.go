package agent

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/s3"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

const pagesBytes = 20 * mib

// pagesOf returns a large file. The files of two IDs of different lengths have the same data at different offsets.
func pagesOf(id string) string { return strings.Repeat(id, 4096) + long(pagesBytes) }

func (n *node) createWithPages(id, image string) {
	n.commitPages(id, checkpoint.Manifest{ImageDigest: image}, pagesOf(id))
}

func (n *node) commitPages(id string, m checkpoint.Manifest, pages string) {
	st, err := n.saves.Begin(id)
	n.m.check(err)
	for name, content := range map[string]string{"first": id, "pages": pages, "rest": id} {
		n.m.check(os.WriteFile(filepath.Join(st.Dir(), name), []byte(content), 0o600))
	}
	m.Kind, m.CreatedAt = types.CheckpointMemory, now()
	_, err = n.saves.Commit(st, m)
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
	const first, second = "pause-s-2-ab", "pause-s-3-abc"
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	keys := map[string][]byte{w.image: []byte("image")}
	for _, id := range []string{first, second} {
		keys[id] = []byte(id)
		n.createWithPages(id, w.image)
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
	for _, id := range []string{first, second} {
		to.fetchPages(&agentv1.FetchRequest{CheckpointId: id, Bucket: true, Keys: keys}, true)
		m.check(to.saves.Remove(id))
		_, err := n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: id, Bucket: true})
		m.check(err)
	}
	if left, err := b.List(t.Context(), ""); err != nil || len(left) > 0 {
		t.Errorf("left in the bucket: %q, %v", left, err)
	}
}

func TestFetchPrefersRelative(t *testing.T) {
	n, to, w := pair(newTestHost(t), newTestHost(t), 2)
	to.commitPages("parent", checkpoint.Manifest{ImageDigest: w.image, SandboxID: "p"}, pagesOf("parent"))
	to.commitPages("newer", checkpoint.Manifest{ImageDigest: w.image, SandboxID: "x"}, strings.Repeat("x", pagesBytes))
	n.commitPages("fork", checkpoint.Manifest{ImageDigest: w.image, SandboxID: "f", Ancestors: []string{"saved", "p"}}, pagesOf("fork"))
	to.fetchPages(&agentv1.FetchRequest{CheckpointId: "fork", Peers: w.add(n)}, false)
}

// racingBucket deletes each chunk just before the sandbox "late" copies it.
type racingBucket struct{ *s3.Bucket }

func (b racingBucket) Copy(ctx context.Context, from, to string, key []byte) (err error) {
	if strings.HasPrefix(to, "chunks/late/") {
		err = b.Remove(ctx, from)
	}
	return errors.Join(err, b.Bucket.Copy(ctx, from, to, key))
}

// TestBucketCopiesChunksOfRelatives deletes each checkpoint before it reads the next one.
func TestBucketCopiesChunksOfRelatives(t *testing.T) {
	b, m, other := racingBucket{newBucket(t)}, newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	keys, previous, forked := map[string][]byte{w.image: []byte("image")}, "none", []string{"saved", "parent"}
	unstore := func() {
		_, err := n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: previous, Bucket: true})
		m.check(err)
	}
	for _, tt := range []struct {
		sandbox, project string
		ancestors        []string
		whole            bool
	}{
		{"parent", "a", nil, true},
		{"fork", "a", forked, false},
		{"sibling", "a", forked, false},
		{"late", "a", forked, true},
		{"foreign", "b", forked, true},
	} {
		id := "pause-" + tt.sandbox + "-1-a"
		keys[id] = []byte(id)
		n.commitPages(id, checkpoint.Manifest{ImageDigest: w.image, SandboxID: types.SandboxID(tt.sandbox), Project: tt.project, Ancestors: tt.ancestors}, pagesOf(id))
		resp, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id, Keys: keys})
		if err != nil || tt.whole != (resp.GetMovedBytes() > pagesBytes/2) {
			t.Errorf("stored %d bytes for %s: %v", resp.GetMovedBytes(), id, err)
		}
		unstore()
		to.fetchPages(&agentv1.FetchRequest{CheckpointId: id, Bucket: true, Keys: keys}, true)
		m.check(to.saves.Remove(id))
		previous = id
	}
	unstore()
	if left, err := b.List(t.Context(), ""); err != nil || len(left) > 0 {
		t.Errorf("left in the bucket: %q, %v", left, err)
	}
}
