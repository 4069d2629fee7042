package agent

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// damagePages hashes a checkpoint of createWithPages, and then changes its pages.
func (n *node) damagePages(id string) {
	n.m.check(n.saves.Verify(n.m.t.Context(), id))
	f, err := os.OpenFile(filepath.Join(n.m.dir, "snapshots", id, "state", "pages"), os.O_WRONLY, 0)
	n.m.check(err)
	_, err = f.WriteAt([]byte("rot"), pagesBytes/2)
	n.m.check(errors.Join(err, f.Close()))
}

// The first source is damaged. The bucket's copy completes the download, and then replaces the damaged one.
func TestFetchSkipsDamagedCopy(t *testing.T) {
	const id = "snapshot"
	b, m, other := newBucket(t), newTestHost(t), newTestHost(t)
	m.bucket, other.bucket = b, b
	n, to, w := pair(m, other, 2)
	n.createWithPages(id, w.image)
	_, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id})
	m.check(err)
	n.damagePages(id)
	to.fetchPages(&agentv1.FetchRequest{CheckpointId: id, Peers: w.add(n), Bucket: true}, true)
	n.eventually("the withdrawal", func() bool { return !slices.Contains(n.checkpoints(), id) })
	n.fetchPages(&agentv1.FetchRequest{CheckpointId: id, Peers: w.add(to)}, true)
}

func TestDamagedCheckpointIsNotStored(t *testing.T) {
	const id = "pause-s-1-a"
	b, m := newBucket(t), newTestHost(t)
	m.bucket = b
	n, _, w := pair(m, newTestHost(t), 2)
	n.createWithPages(id, w.image)
	n.damagePages(id)
	_, err := n.Store(t.Context(), &agentv1.StoreRequest{CheckpointId: id})
	if heads, _ := b.List(t.Context(), "checkpoints/"+id+"/head.json"); err == nil || !strings.Contains(err.Error(), "damaged") || len(heads) > 0 {
		t.Errorf("got %v and %q; want an error that names the damage, and no checkpoint", err, heads)
	}
}

func TestNothingStartsFromDamagedSnapshot(t *testing.T) {
	const snapshot = "snapshot"
	fork := func(n *node, _ types.SandboxID) error {
		req := request()
		req.CheckpointId = snapshot
		_, err := n.Create(n.m.t.Context(), req)
		return err
	}
	for name, start := range map[string]func(*node, types.SandboxID) error{
		"create": fork, "rollback": func(n *node, id types.SandboxID) error { return n.rewind(id, snapshot) },
	} {
		bubble(t, func(m *testHost) {
			m.cfg.WarmMin, m.cfg.WarmMax = 1, 1
			n := m.boot()
			id := n.create()
			m.check(m.host.SetContents(id, fake.Contents{Files: "saved"}))
			_, err := n.save(id, snapshot, kindMemory)
			m.check(errors.Join(err, n.saves.Verify(m.t.Context(), snapshot), fork(n, id)))
			advanceClock(time.Second) // a warm sandbox starts from it
			path := filepath.Join(m.dir, "snapshots", snapshot, "state", "checkpoint.json")
			raw, err := os.ReadFile(path)
			m.check(errors.Join(err, os.WriteFile(path, []byte(strings.ReplaceAll(string(raw), "saved", "Saved")), 0o600), os.Chtimes(path, time.Now(), time.Now())))
			if err := start(n, id); err == nil || !strings.Contains(err.Error(), "is damaged") || n.state(id) != "running" {
				m.t.Errorf("%s: got %v, and the source is %s; want an error that names the damage", name, err, n.state(id))
			}
		})
	}
}
