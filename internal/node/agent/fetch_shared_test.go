package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func sharedFile(letter rune) (name, content string) {
	return engine.SharedPrefix + strings.Repeat(string(letter), 26), strings.Repeat(string(letter), mib)
}

// createWithShared creates a checkpoint with one shared file of 1 MiB for each letter of its ID.
func (n *node) createWithShared(id, image string) {
	st, err := n.saves.Begin(id)
	n.m.check(err)
	for _, letter := range strings.ToUpper(id) {
		name, content := sharedFile(letter)
		n.m.check(os.WriteFile(filepath.Join(st.Dir(), name), []byte(content), 0o600))
	}
	n.m.check(os.WriteFile(filepath.Join(st.Dir(), "pages.img"), []byte(id), 0o600))
	_, err = n.saves.Commit(st, checkpoint.Manifest{Kind: types.CheckpointMemory, ImageDigest: image, Project: "ours"})
	n.m.check(err)
}

// fetchShared fetches a checkpoint of createWithShared, and checks its content and the number of files that were sent.
func (n *node) fetchShared(req *agentv1.FetchRequest, files int64) {
	n.m.t.Helper()
	resp, err := n.Fetch(n.m.t.Context(), req)
	n.m.check(err)
	if got := resp.GetMovedBytes() / mib; got != files {
		n.m.t.Errorf("fetched %d MiB for %s, want %d", got, req.GetCheckpointId(), files)
	}
	held, err := n.saves.Hold(req.GetCheckpointId())
	n.m.check(err)
	defer held.Release()
	for _, letter := range strings.ToUpper(req.GetCheckpointId()) {
		name, want := sharedFile(letter)
		if got, err := os.ReadFile(filepath.Join(held.Dir, name)); err != nil || string(got) != want {
			n.m.t.Errorf("%s has other content: %v", name, err)
		}
	}
}

func TestFetchSkipsSharedFiles(t *testing.T) {
	n, to, w := pair(newTestHost(t), newTestHost(t), 2)
	for _, step := range []struct {
		id    string
		files int64
	}{{"ac", 2}, {"abcd", 2}, {"bd", 0}} {
		n.createWithShared(step.id, w.image)
		to.fetchShared(&agentv1.FetchRequest{CheckpointId: step.id, Project: "ours", Peers: w.add(n)}, step.files)
	}
	if got := to.saves.Bytes() / mib; got != 4 {
		t.Errorf("the checkpoints use %d MiB, want each file counted once", got)
	}
}

func TestBucketStoresSharedFilesOnce(t *testing.T) {
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	keys := map[string][]byte{w.image: []byte("image"), "ab": []byte("first"), "bc": []byte("second")}
	for i, id := range []string{"ab", "bc"} {
		n.createWithShared(id, w.image)
		resp, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id, Keys: keys})
		if got := resp.GetMovedBytes() / mib; err != nil || got != int64(2-i) {
			t.Errorf("stored %d MiB for %s, want %d: %v", got, id, 2-i, err)
		}
	}
	remove := func(id string) string {
		_, err := n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: id, Bucket: true})
		m.check(err)
		left, err := b.List(t.Context(), "")
		m.check(err)
		return strings.Join(left, " ")
	}
	if left := remove("ab"); strings.Count(left, "/frames") != 2 || strings.Contains(left, engine.SharedPrefix) {
		t.Errorf("the bucket has %s; want two shared files, under other names", left)
	}
	to.fetchShared(&agentv1.FetchRequest{CheckpointId: "bc", Bucket: true, Keys: keys}, 2)
	if left := remove("bc"); left != "" {
		t.Errorf("left in the bucket: %s", left)
	}
}

// forge creates a checkpoint whose shared file A has other content. It claims the project of createWithShared.
func (n *node) forge(id, image string) {
	st, err := n.saves.Begin(id)
	n.m.check(err)
	name, content := sharedFile('A')
	forged := []byte(content)
	for i, b := range []byte{0xf1, 0x76, 0xec, 0x05, 0x01} { // the polynomial of CRC-32C, so the checksum stays the same
		forged[i] ^= b
	}
	n.m.check(os.WriteFile(filepath.Join(st.Dir(), name), forged, 0o600))
	_, err = n.saves.Commit(st, checkpoint.Manifest{Kind: types.CheckpointMemory, ImageDigest: image, Project: "ours"})
	n.m.check(err)
}

// A dedicated node knows the names and keys of a public template's shared files.
func TestSharedFileOfAnotherProjectIsNotUsed(t *testing.T) {
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	n.forge("forged", w.image)
	n.createWithShared("a", w.image)
	keys := map[string][]byte{w.image: []byte("image"), "forged": []byte("first"), "a": []byte("second")}
	for _, id := range []string{"forged", "a"} {
		_, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id, Keys: keys})
		m.check(err)
	}
	if _, err := to.Fetch(t.Context(), &agentv1.FetchRequest{CheckpointId: "a", Project: "ours", Bucket: true, Keys: keys}); err == nil {
		t.Error("the forged file in the bucket was accepted")
		m.check(to.saves.Remove("a"))
	}
	_, err := to.Fetch(t.Context(), &agentv1.FetchRequest{CheckpointId: "forged", Project: "theirs", Peers: w.add(n)})
	m.check(err)
	n.createWithShared("ab", w.image)
	to.fetchShared(&agentv1.FetchRequest{CheckpointId: "ab", Project: "ours", Peers: w.add(n)}, 2)
}
