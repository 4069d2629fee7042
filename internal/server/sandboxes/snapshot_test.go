package sandboxes_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

func TestSnapshotWithoutName(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	req := servertest.MinuteRequest()
	req.Env, req.Secure, req.Resources = map[string]string{"A": "b"}, true, types.Resources{MemoryBytes: 1 << 30}
	box := servertest.MustCreate(t, c, req)
	s := servertest.MustSnapshot(t, c, box.ID, "")
	if s.ID() != string(s.Template.ID)+":default" || len(s.Names()) != 0 || s.Template.Kind != types.TemplateSnapshot {
		t.Errorf("%s, names %v, %+v", s.ID(), s.Names(), s.Template)
	}
	made := servertest.MustCreate(t, c, sandboxes.CreateRequest{Template: s.ID(), Timeout: time.Minute})
	if made.Resources != box.Resources || !made.Secure || made.TemplateID != s.Template.ID {
		t.Errorf("sandbox created from the snapshot: %+v", made)
	}
	sent := c.Node.Created()[1]
	if sent.GetCheckpointId() != s.Build.ID || sent.GetGuest().GetEnv()["A"] != "b" || sent.GetImageDigest() != servertest.BaseDigest {
		t.Errorf("create request: %v", sent)
	}
	_, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{
		Template: s.ID(), Timeout: time.Minute, Resources: types.Resources{MemoryBytes: 2 << 30},
	})
	if !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("another size: %v", err)
	}
	servertest.MustPause(t, c, box.ID)
	if s := servertest.MustSnapshot(t, c, box.ID, ""); s.Build.Source != string(box.ID) {
		t.Errorf("snapshot of a paused sandbox: %+v", s)
	}
}

func TestSnapshotNames(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	one, two := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
	first := servertest.MustSnapshot(t, c, one.ID, "Team/Snap")
	if diff := cmp.Diff([]string{"team/snap:default"}, first.Names()); diff != "" || first.ID() != "team/snap:default" {
		t.Errorf("%s, %s", first.ID(), diff)
	}
	second := servertest.MustSnapshot(t, c, two.ID, "team/snap")
	if second.Template.ID != first.Template.ID || second.ID() != first.ID() || second.Template.SourceSandbox != two.ID {
		t.Errorf("second snapshot: %+v", second)
	}
	if diff := cmp.Diff([]string{second.Build.ID}, c.Node.Checkpoints()); diff != "" {
		t.Errorf("untagged build was not deleted: %s", diff)
	}
	tagged := servertest.MustSnapshot(t, c, one.ID, "team/snap:v2")
	if tagged.Template.ID != first.Template.ID || tagged.ID() != "team/snap:v2" || len(c.Node.Checkpoints()) != 2 {
		t.Errorf("tagged snapshot: %+v, checkpoints %v", tagged, c.Node.Checkpoints())
	}
	if servertest.MustCreate(t, c, sandboxes.CreateRequest{Template: "team/snap", Timeout: time.Minute}); c.Node.Created()[2].GetCheckpointId() != second.Build.ID {
		t.Error("name does not resolve to the newest snapshot")
	}
}

func TestSnapshotRejectsInvalidRequests(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	tests := []struct {
		name string
		id   types.SandboxID
		req  sandboxes.SnapshotRequest
		want error
	}{
		{"of a template", box.ID, sandboxes.SnapshotRequest{Name: "base:v1"}, errdefs.ErrConflict},
		{"an invalid name", box.ID, sandboxes.SnapshotRequest{Name: "a b"}, errdefs.ErrInvalid},
		{"an unknown kind", box.ID, sandboxes.SnapshotRequest{Kind: "disk"}, errdefs.ErrInvalid},
		{"an unknown sandbox", "nobody", sandboxes.SnapshotRequest{}, errdefs.ErrNotFound},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if _, err := c.Sandboxes.CreateSnapshot(t.Context(), tt.id, tt.req); !errors.Is(err, tt.want) {
				t.Errorf("%v", err)
			}
		})
	}
	if left := c.Node.Checkpoints(); len(left) > 0 {
		t.Errorf("rejected requests created checkpoints %v", left)
	}
}

// noTemplates is a store that rejects new templates.
type noTemplates struct{ *store.Store }

func (noTemplates) CreateTemplate(context.Context, types.Template) error {
	return errdefs.Unavailablef("the store is away")
}

// TestSnapshotWithoutRecord checks that a snapshot's checkpoint is deleted if its record cannot be stored.
func TestSnapshotWithoutRecord(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Restart(t, func(cfg *server.Config) { cfg.Templates = noTemplates{c.Records.Store} })
	c.Join(t, c.Node)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	if _, err := c.Sandboxes.CreateSnapshot(t.Context(), box.ID, sandboxes.SnapshotRequest{}); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("%v", err)
	}
	if left := c.Node.Checkpoints(); len(left) > 0 {
		t.Errorf("checkpoints %v were left", left)
	}
}

// stalledTemplates commits new templates, and then reports a timeout.
type stalledTemplates struct{ *store.Store }

func (r stalledTemplates) CreateTemplate(ctx context.Context, t types.Template) error {
	return errors.Join(r.Store.CreateTemplate(ctx, t), servertest.ErrStoreTimeout)
}

func TestSnapshotWithUnconfirmedRecord(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Restart(t, func(cfg *server.Config) { cfg.Templates = stalledTemplates{c.Records.Store} })
	c.Join(t, c.Node)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	if _, err := c.Sandboxes.CreateSnapshot(t.Context(), box.ID, sandboxes.SnapshotRequest{}); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("got %v, want the store's error", err)
	}
	if left := c.Node.Checkpoints(); len(left) != 1 {
		t.Errorf("the node has the checkpoints %v, want the one that the record names", left)
	}
	if _, used := c.Cluster.Quotas.Of(""); used.DiskBytes <= box.Resources.DiskBytes {
		t.Errorf("the project uses %d bytes of disk, which does not include the snapshot", used.DiskBytes)
	}
}

func TestListSnapshots(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	one, two := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
	want := []string{
		servertest.MustSnapshot(t, c, one.ID, "snap").ID(), servertest.MustSnapshot(t, c, one.ID, "snap:v2").ID(), servertest.MustSnapshot(t, c, two.ID, "other").ID(),
		servertest.MustSnapshot(t, c, two.ID, "").ID(),
	}
	tests := []struct {
		name  string
		query templates.SnapshotQuery
		want  []string
	}{
		{"all", templates.SnapshotQuery{}, []string{want[3], want[2], want[1], want[0]}},
		{"of a sandbox", templates.SnapshotQuery{SandboxID: one.ID}, []string{want[1], want[0]}},
		{"by name", templates.SnapshotQuery{Name: "snap"}, []string{want[1], want[0]}},
		{"by name and tag", templates.SnapshotQuery{Name: "snap:v2"}, []string{want[1]}},
		{"by default tag", templates.SnapshotQuery{Name: "snap:default"}, []string{want[0]}},
		{"by id", templates.SnapshotQuery{Name: want[3]}, []string{want[3]}},
		{"of an unknown sandbox", templates.SnapshotQuery{SandboxID: "nobody"}, nil},
		{"of a template", templates.SnapshotQuery{Name: "base"}, nil},
		{"by sandbox and name", templates.SnapshotQuery{SandboxID: two.ID, Name: "snap"}, nil},
		{"the newest of each", templates.SnapshotQuery{Newest: true}, []string{want[3], want[2], want[1]}},
		{"the newest of a tag", templates.SnapshotQuery{Newest: true, Name: "snap:default"}, []string{want[0]}},
	}
	for _, tt := range tests {
		for _, limit := range []int{1, 3, 100} {
			t.Run(tt.name, func(t *testing.T) {
				q := tt.query
				q.Limit = limit
				var got []string
				for {
					page, next, err := c.Templates.ListSnapshots(t.Context(), q)
					if err != nil || len(page) > limit {
						t.Fatalf("%d, %v", len(page), err)
					}
					for _, s := range page {
						got = append(got, s.ID())
					}
					if q.Next = next; next == "" {
						break
					}
				}
				if diff := cmp.Diff(tt.want, got); diff != "" {
					t.Error(diff)
				}
			})
		}
	}
	for _, q := range []templates.SnapshotQuery{{Limit: -1}, {Next: "nope"}, {Name: "a b"}} {
		if _, _, err := c.Templates.ListSnapshots(t.Context(), q); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%+v: %v", q, err)
		}
	}
}

func TestDeleteSnapshot(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	servertest.MustSnapshot(t, c, box.ID, "snap")
	kept := servertest.MustSnapshot(t, c, box.ID, "snap:v2")
	unnamed := servertest.MustSnapshot(t, c, box.ID, "")
	for _, ref := range []string{"snap:default", unnamed.ID()} {
		if err := c.Templates.DeleteSnapshot(t.Context(), ref); err != nil {
			t.Errorf("%s: %v", ref, err)
		}
		if err := c.Templates.DeleteSnapshot(t.Context(), ref); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("%s again: %v", ref, err)
		}
	}
	if diff := cmp.Diff([]string{kept.Build.ID}, c.Node.Checkpoints()); diff != "" {
		t.Errorf("left: %s", diff)
	}
	if err := c.Templates.DeleteSnapshot(t.Context(), "snap:v2"); err != nil || len(c.Node.Checkpoints()) != 0 {
		t.Errorf("%v, left %v", err, c.Node.Checkpoints())
	}
	for _, ref := range []string{"base", "snap", "a b"} {
		if err := c.Templates.DeleteSnapshot(t.Context(), ref); err == nil || strings.Contains(ref, "base") && !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("%s: %v", ref, err)
		}
	}
}

func TestRollback(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box, other := servertest.MustCreate(t, c, servertest.MinuteRequest()), servertest.MustCreate(t, c, servertest.MinuteRequest())
	own, foreign := servertest.MustSnapshot(t, c, box.ID, "own"), servertest.MustSnapshot(t, c, other.ID, "foreign")
	got, err := c.Sandboxes.Rollback(t.Context(), box.ID, own.ID())
	if err != nil || got.ID != box.ID || got.State != types.StateRunning || got.Generation <= box.Generation {
		t.Errorf("%+v, %v", got, err)
	}
	for ref, want := range map[string]error{
		foreign.ID(): errdefs.ErrConflict, "base": errdefs.ErrConflict, "nope": errdefs.ErrNotFound, "": errdefs.ErrInvalid,
	} {
		if _, err := c.Sandboxes.Rollback(t.Context(), box.ID, ref); !errors.Is(err, want) {
			t.Errorf("to %q: %v", ref, err)
		}
	}
}

// TestCreatePrefersNodeWithSnapshot checks that a node without the checkpoint is tried only if the node that has it is full.
func TestCreatePrefersNodeWithSnapshot(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	s := servertest.MustSnapshot(t, c, box.ID, "")
	second := servertest.NewNode("bbbbbb")
	c.Join(t, second)
	for range 20 {
		servertest.MustCreate(t, c, sandboxes.CreateRequest{Template: s.ID(), Timeout: time.Minute})
	}
	c.Node.Room = 1
	if n := len(second.Created()); n > 0 {
		t.Errorf("node without the checkpoint received %d creates", n)
	}
	box, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Template: s.ID(), Timeout: time.Minute})
	if err != nil || box.NodeID != "bbbbbb" {
		t.Fatalf("with the checkpoint's node full: created on %s, %v", box.NodeID, err)
	}
	if peers := second.Created()[0].GetPeers(); len(peers) != 1 || peers[0].GetNodeId() != "aaaaaa" {
		t.Errorf("checkpoint peers: %v, want aaaaaa", peers)
	}
}
