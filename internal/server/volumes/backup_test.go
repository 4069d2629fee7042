package volumes_test

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// TestRecoverVolume loses a volume's node, recovers the volume on another, and reconnects the first node.
func TestRecoverVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRunningCluster(t)
		ctx := t.Context()
		if _, err := c.Volumes.CreateClass(ctx, types.StorageClass{Name: "safe", Driver: types.StorageBucket}); err != nil {
			t.Fatal(err)
		}
		v := makeVolume(t, c, volumes.Request{Name: "data", Class: "safe"})
		box := servertest.MustCreate(t, c, requestWithMounts("data:/data"))
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		other := servertest.NewNode("bbbbbb")
		c.Join(t, other)
		copied := &nodev1.VolumeCopy{VolumeId: string(v.ID), Time: timestamppb.Now()}
		if err := c.Volumes.RecordBackup(ctx, v.Node, copied); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Volumes.Recover(ctx, "data"); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("Recover while the node is online: %v", err)
		}
		servertest.Disconnect(t, c, c.Node, 17*time.Second, other)
		if _, err := c.Sandboxes.Create(ctx, requestWithMounts("data:/data")); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "volume recover data") {
			t.Errorf("mounted while its node is lost: %v", err)
		}
		got, err := c.Volumes.Recover(ctx, "data")
		if err != nil || got.Node != other.ID || got.Generation != v.Generation+1 || len(got.Users) > 0 || !other.HasVolume(v.ID) {
			t.Fatalf("%+v, %v", got, err)
		}
		next := servertest.MustCreate(t, c, requestWithMounts("data:/data"))
		if next.NodeID != other.ID {
			t.Errorf("it is mounted on node %s", next.NodeID)
		}
		c.Join(t, c.Node)
		if err := c.Volumes.RecordBackup(ctx, c.Node.ID, copied); err != nil {
			t.Error(err)
		}
		if c.Node.HasVolume(v.ID) {
			t.Error("the lost node still has the volume")
		}
		synctest.Wait()
		if got, err := c.Sandboxes.Get(ctx, box.ID); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("sandbox that used the volume on the lost node: %+v, %v", got, err)
		}
		if now, err := c.Volumes.Get(ctx, "data"); err != nil || now.Node != other.ID || len(now.Users) != 1 || now.Users[0].Sandbox != next.ID {
			t.Errorf("%+v, %v", now, err)
		}
	})
}

// TestCopyErrors checks that bucket errors are shown only to callers who may see nodes.
func TestCopyErrors(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if _, err := c.Volumes.CreateClass(t.Context(), types.StorageClass{Name: "safe", Driver: types.StorageBucket}); err != nil {
		t.Fatal(err)
	}
	v := makeVolume(t, c, volumes.Request{Name: "data", Class: "safe"})
	if err := c.Volumes.RecordBackup(t.Context(), v.Node, &nodev1.VolumeCopy{VolumeId: string(v.ID), Error: "no route to s3.internal"}); err != nil {
		t.Fatal(err)
	}
	if got, err := c.Volumes.Get(types.InCluster(t.Context()), string(v.ID)); err != nil || !strings.Contains(got.CopyError, "s3.internal") {
		t.Errorf("%+v, %v", got, err)
	}
}

// TestVolumesInQuota checks that volumes, their copies and resizes count against the project's disk quota until they are deleted.
func TestVolumesInQuota(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	ctx := t.Context()
	c.Cluster.Quotas.Set("", types.Quota{DiskBytes: 25 << 30})
	used := func() int64 { _, u := c.Cluster.Quotas.Of(""); return u.DiskBytes >> 30 }
	makeVolume(t, c, volumes.Request{Name: "plain"}) // gets the default size
	makeVolume(t, c, volumes.Request{Name: "five", SizeBytes: 5 << 30})
	makeVolume(t, c, volumes.Request{Name: "clone", From: "five"})
	if used() != 20 {
		t.Errorf("%d GiB are used", used())
	}
	_, created := c.Volumes.Create(ctx, volumes.Request{Name: "more", SizeBytes: 6 << 30})
	_, copied := c.Volumes.Create(ctx, volumes.Request{Name: "more", From: "plain", Snapshot: true})
	_, resized := c.Volumes.Resize(ctx, "five", 11<<30)
	for what, err := range map[string]error{"create": created, "snapshot": copied, "resize": resized} {
		if !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "20 GiB of 25 GiB disk") || !strings.Contains(err.Error(), "administrator") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := c.Volumes.Resize(ctx, "five", 10<<30); err != nil || used() != 25 {
		t.Errorf("resize: %v; %d GiB are used", err, used())
	}
	c.Node.Fail(errdefs.Exhaustedf("the disk is full"))
	if _, err := c.Volumes.Create(ctx, volumes.Request{Name: "small", SizeBytes: 1 << 20}); err == nil {
		t.Error("volume was created beyond the quota")
	}
	c.Node.Fail(nil)
	if err := c.Volumes.Remove(ctx, "five"); err != nil || used() != 15 {
		t.Errorf("remove: %v; %d GiB are used", err, used())
	}
	c.Restart(t, nil)
	if used() != 15 {
		t.Errorf("after a restart of the server, %d GiB are used", used())
	}
}

// TestMoveVolume moves a volume to another node, as a drain does, unless a sandbox uses it.
func TestMoveVolume(t *testing.T) {
	var sent atomic.Value
	c := servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.NodeFiles = func(node types.NodeID) (*http.Client, error) {
			return &http.Client{Transport: roundTripFunc(func(r *http.Request) (*http.Response, error) {
				if r.Method == http.MethodPut {
					text, err := io.ReadAll(r.Body)
					sent.Store(string(text) + " to " + string(node))
					return &http.Response{StatusCode: http.StatusNoContent, Body: http.NoBody}, err
				}
				return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("files of " + string(node)))}, nil
			})}, nil
		}
	})
	ctx := t.Context()
	v := makeVolume(t, c, volumes.Request{Name: "data"})
	if moved, left := c.Volumes.Drain(ctx, v.Node, func(string) bool { return true }); moved != 0 || len(left) != 1 || !strings.Contains(left[0], "volume data not moved") {
		t.Errorf("without another node: %v", left)
	}
	other := servertest.NewNode("bbbbbb")
	c.Join(t, other)
	box := servertest.MustCreate(t, c, requestWithMounts("data:/data"))
	if moved, left := c.Volumes.Drain(ctx, v.Node, func(string) bool { return true }); moved != 0 || len(left) != 1 || !strings.Contains(left[0], string(box.ID)) {
		t.Errorf("while it is mounted: %v", left)
	}
	if err := c.Sandboxes.Kill(ctx, box.ID); err != nil {
		t.Fatal(err)
	}
	if moved, left := c.Volumes.Drain(ctx, v.Node, func(string) bool { return true }); moved != 1 || len(left) > 0 || c.Node.HasVolume(v.ID) || !other.HasVolume(v.ID) {
		t.Errorf("left: %v", left)
	}
	if got, err := c.Volumes.Get(ctx, "data"); err != nil || got.Node != other.ID || got.Moving != nil || sent.Load() != "files of aaaaaa to bbbbbb" {
		t.Errorf("%+v, %v; sent %v", got, err, sent.Load())
	}
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
