package agent

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func TestImageCopy(t *testing.T) {
	t.Run("by digest", func(t *testing.T) { testImageCopy(t, false) })
	t.Run("by alias", func(t *testing.T) { testImageCopy(t, true) })
}

func testImageCopy(t *testing.T, hidden bool) {
	t.Helper()
	ctx, b, m, other := t.Context(), newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := withBase(m, other)
	digest, key := n.compose(w.image, "file"), []byte("key")
	name, keys := wire.ImageCopy(digest, key, "build"), map[string][]byte{digest: key}
	req := &agentv1.StoreImageCopyRequest{ImageDigest: digest, BuildId: "build", Key: key}
	if hidden {
		name = wire.HiddenImageCopy(digest, key, make([]byte, 32), "build")
		req.Name = name
	}
	store := func() {
		_, err := n.StoreImageCopy(ctx, req)
		m.check(err)
	}
	evicts := func() bool {
		n.artifacts.SetEpoch(1)
		evicted, err := n.artifacts.Evict(ctx, &agentv1.EvictImageRequest{ImageDigest: digest, BucketCopy: name, Epoch: 1}, nil)
		m.check(err)
		return evicted
	}

	id := n.create(on(digest))
	_, err := n.save(id, "saved", kindMemory)
	m.check(err)
	_, err = n.Store(ctx, &agentv1.StoreRequest{CheckpointId: "saved", Keys: keys})
	m.check(errors.Join(err, n.kill(id), n.saves.Remove("saved")))
	if evicts() {
		t.Fatal("the node relied on the image of a checkpoint")
	}
	store()
	m.check(b.Remove(ctx, "templates/"+name+"/rootfs.erofs"))
	if evicts() {
		t.Fatal("the node relied on an incomplete copy")
	}
	if store(); !evicts() {
		t.Fatal("the node retained the image")
	}
	if _, err := b.Get(ctx, "templates/"+name+"/rootfs.erofs", 0, nil); !isNotFound(err) {
		t.Errorf("read without the key: %v", err)
	}

	_, err = to.RemoveCheckpoint(ctx, &agentv1.RemoveCheckpointRequest{CheckpointId: "saved", Bucket: true})
	m.check(err)
	resp, err := to.Fetch(ctx, &agentv1.FetchRequest{ImageDigest: digest, TemplateId: template, Bucket: true, Keys: keys})
	m.check(errors.Join(err, to.imageStore().Verify(ctx, digest)))
	if resp.GetMovedBytes() > fewBytes {
		t.Errorf("transferred %d bytes to a node that has the base", resp.GetMovedBytes())
	}
	if _, err := to.RemoveImageCopy(ctx, &agentv1.RemoveImageCopyRequest{Name: name[:64]}); codeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("remove by a prefix: %v", err)
	}
	_, err = to.RemoveImageCopy(ctx, &agentv1.RemoveImageCopyRequest{Name: name})
	m.check(err)
	if left, err := b.List(ctx, ""); err != nil || len(left) > 0 {
		t.Errorf("the bucket has %v, %v", left, err)
	}
}
