package agent

import (
	"bytes"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/grant"
	rpclink "github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// Any node with the bucket's credentials can write an unencrypted checkpoint under any name.
func TestUnencryptedCheckpointCannotReplaceASealedOne(t *testing.T) {
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	_, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: "snap-1"})
	m.check(err)
	keys := map[string][]byte{"snap-1": make([]byte, 32), w.image: make([]byte, 32)}
	req := &agentv1.FetchRequest{CheckpointId: "snap-1", Bucket: true, Sealed: true}
	for _, req.Keys = range []map[string][]byte{nil, keys} {
		if _, err := to.Fetch(t.Context(), req); err == nil {
			t.Fatalf("with %d keys, the node accepted the unencrypted checkpoint", len(req.GetKeys()))
		}
	}
	_, err = n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: "snap-1", Keys: keys})
	m.check(err)
	_, err = to.Fetch(t.Context(), req)
	m.check(err)
}

func TestPeerNeedsAGrant(t *testing.T) {
	withCluster(t, 0, 4, func(c *realCluster) {
		for range 3 {
			c.addNode(4, func(*testHost) {})
		}
		box := servertest.MustPause(c.t, c.Cluster, c.fill(1)[0])
		others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.NodeID() == box.NodeID })
		source := &agentv1.Peer{NodeId: string(box.NodeID)}
		if _, err := others[1].fetch(box.Checkpoint, true, source); err == nil || !strings.Contains(err.Error(), "no grant") {
			c.t.Errorf("without a grant: got %v", err)
		}
		to, key, wanted := others[1], c.Server.Cluster.GrantKey(box.NodeID), grant.Checkpoint(box.Checkpoint)
		for name, text := range map[string]string{
			"for another receiver":        key.Sign(others[0].NodeID(), wanted),
			"for another artifact":        key.Sign(to.NodeID(), grant.Checkpoint("other"), grant.Image(box.ImageDigest), grant.Sentries),
			"with the receiver's own key": c.Server.Cluster.GrantKey(to.NodeID()).Sign(to.NodeID(), wanted),
		} {
			source.Grant = text
			if _, err := to.fetch(box.Checkpoint, true, source); err == nil || !strings.Contains(err.Error(), "no grant") {
				c.t.Errorf("a grant %s: got %v", name, err)
			}
		}

		source.Grant = key.Sign(to.NodeID(), wanted)
		if c.Restart(c.t, nil); !bytes.Equal(key, c.Server.Cluster.GrantKey(box.NodeID)) {
			c.t.Error("the next server has another key")
		}
		servertest.Sleep(time.Hour)
		_, err := to.fetch(box.Checkpoint, true, source)
		to.m.check(err)
	})
}

func TestGrantOfACheckpointCoversItsImage(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		n, to, w := pair(m, other, 2)
		key := grant.Key("key")
		synctest.Wait()
		n.artifacts.Transfers.SetGrantKey(key)
		ctx := rpclink.WithMember(m.t.Context(), types.Member{Role: types.RoleNode, ID: string(to.NodeID())})
		for _, tc := range []struct {
			granted grant.Artifact
			digest  string
			want    int
		}{
			{grant.Checkpoint("snap-1"), w.image, http.StatusOK},
			{grant.Checkpoint("snap-1"), digestOf("other"), http.StatusForbidden},
			{grant.Retention(w.image), w.image, http.StatusForbidden},
		} {
			got, req := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/images/"+tc.digest+"?from=0", nil)
			req.Header = http.Header{grant.Header: {key.Sign(to.NodeID(), tc.granted)}, "Cloister-Checkpoint": {"snap-1"}}
			if n.Artifacts().ServeHTTP(got, req); got.Code != tc.want {
				m.t.Errorf("%+v: got status %d", tc, got.Code)
			}
		}
	})
}

// Any node can list the bucket, and a dedicated one could claim a digest as that of its own build.
func TestBucketDoesNotRevealDigests(t *testing.T) {
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := withBase(m, other)
	ctx, digest := t.Context(), n.compose(w.image, "new")
	keys := map[string][]byte{digest: bytes.Repeat([]byte{2}, 32)}
	_, err := n.save(n.create(on(digest)), "saved", kindMemory)
	m.check(err)
	_, err = n.Store(ctx, &agentv1.StoreRequest{CheckpointId: "saved", Keys: keys})
	m.check(err)
	names, err := b.List(ctx, "")
	m.check(err)
	if all := strings.Join(names, " "); strings.Contains(all, digest[len("sha256:"):]) {
		t.Errorf("the bucket has %s; want no digest", all)
	}
	_, err = to.Fetch(ctx, &agentv1.FetchRequest{ImageDigest: digest, TemplateId: template, Bucket: true, Keys: keys})
	m.check(errors.Join(err, to.imageStore().Verify(ctx, digest)))
	_, err = to.RemoveCheckpoint(ctx, &agentv1.RemoveCheckpointRequest{CheckpointId: "saved", Bucket: true})
	m.check(err)
	if left, err := b.List(ctx, ""); err != nil || len(left) > 0 {
		t.Errorf("the bucket has %v, %v", left, err)
	}
}
