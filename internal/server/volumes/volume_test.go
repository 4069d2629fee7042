package volumes_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func makeVolume(t *testing.T, c *servertest.Cluster, req volumes.Request) types.Volume {
	t.Helper()
	v, err := c.Volumes.Create(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// requestWithMounts returns a create request with volumes, given as NAME:PATH or NAME:PATH:ro.
func requestWithMounts(mounts ...string) sandboxes.CreateRequest {
	req := servertest.MinuteRequest()
	for _, m := range mounts {
		path, readOnly := strings.CutSuffix(m, ":ro")
		name, path, _ := strings.Cut(path, ":")
		req.Volumes = append(req.Volumes, volumes.MountRequest{Volume: name, Path: path, ReadOnly: readOnly})
	}
	return req
}

// TestVolumeIsMounted follows a volume through the lifetime of its sandbox.
func TestVolumeIsMounted(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	other := servertest.NewNode("bbbbbb")
	c.Join(t, other)
	v := makeVolume(t, c, volumes.Request{Name: "data"})
	for range 8 { // always on the volume's node, even if others have capacity
		box := servertest.MustCreate(t, c, requestWithMounts("data:/mnt//data/"))
		want := []types.VolumeMount{{Volume: v.ID, Name: "data", Path: "/mnt/data"}}
		if diff := cmp.Diff(want, box.Volumes); diff != "" || box.NodeID != v.Node {
			t.Fatalf("on node %s, the volume is on %s: %s", box.NodeID, v.Node, diff)
		}
		if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); err != nil {
			t.Fatal(err)
		}
		if err := c.Volumes.Remove(t.Context(), "data"); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), string(box.ID)) {
			t.Errorf("Remove while a paused sandbox mounts the volume: %v", err)
		}
		if _, err := c.Migration.Move(t.Context(), box.ID); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "data") {
			t.Errorf("move the sandbox away from its volume: %v", err)
		}
		if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Volumes.Remove(t.Context(), string(v.ID)); err != nil {
		t.Fatal(err)
	}
	if c.Node.HasVolume(v.ID) || other.HasVolume(v.ID) || len(c.Volumes.List(t.Context())) > 0 {
		t.Error("volume still exists after Remove")
	}
}

// TestVolumeAccessModes checks that a volume has one writer or several readers, and a shared one any number of writers.
func TestVolumeAccessModes(t *testing.T) {
	tests := []struct {
		name   string
		shared bool
		first  string
		then   string
		fits   bool
	}{
		{"two writers", false, "v:/a", "v:/a", false},
		{"a writer, then a reader", false, "v:/a", "v:/a:ro", false},
		{"a reader, then a writer", false, "v:/a:ro", "v:/a", false},
		{"two readers", false, "v:/a:ro", "v:/b:ro", true},
		{"two writers of a shared one", true, "v:/a", "v:/a", true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			makeVolume(t, c, volumes.Request{Name: "v", Shared: tt.shared})
			box := servertest.MustCreate(t, c, requestWithMounts(tt.first))
			_, err := c.Sandboxes.Create(t.Context(), requestWithMounts(tt.then))
			if tt.fits != (err == nil) || !tt.fits && (!errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), string(box.ID))) {
				t.Errorf("%v", err)
			}
			forks, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Minute})
			if mayFork := err == nil && forks[0].Err == nil; mayFork != tt.fits && tt.first != "v:/a:ro" {
				t.Errorf("a fork: %+v, %v", forks, err)
			}
			c.Restart(t, nil)
			if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts(tt.then)); !errors.Is(err, errdefs.ErrUnavailable) {
				t.Errorf("before the node has reported the volume's users: %v", err)
			}
			c.Join(t, c.Node)
			if _, err = c.Sandboxes.Create(t.Context(), requestWithMounts(tt.then)); tt.fits != (err == nil) {
				t.Errorf("after a restart of the server: %v", err)
			}
		})
	}
}

func TestVolumeRejectsInvalidRequests(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	for _, name := range []string{"a", "b"} {
		makeVolume(t, c, volumes.Request{Name: name})
	}
	for _, name := range []string{"", "-x", "a b", "a/b", "a:b", string(types.NewVolumeID()), strings.Repeat("x", 129)} {
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: name}); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("name %q: %v", name, err)
		}
	}
	if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "a"}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("duplicate name: %v", err)
	}
	if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "c", SizeBytes: 128}); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "unit") {
		t.Errorf("a size without its unit: %v", err)
	}
	if _, err := c.Volumes.Resize(t.Context(), "a", 128); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "unit") {
		t.Errorf("resize without a unit: %v", err)
	}
	for _, tt := range []struct {
		kind   error
		mounts []string
	}{
		{errdefs.ErrNotFound, []string{"none:/a"}},
		{errdefs.ErrInvalid, []string{"a:"}},
		{errdefs.ErrInvalid, []string{"a:data"}},
		{errdefs.ErrInvalid, []string{"a:/"}},
		{errdefs.ErrInvalid, []string{"a:/x/.."}},
		{errdefs.ErrInvalid, []string{"a:/usr/local/bin"}},
		{errdefs.ErrInvalid, []string{"a:/proc/self"}},
		{errdefs.ErrInvalid, []string{"a:/x", "a:/y"}},
		{errdefs.ErrInvalid, []string{"a:/x", "b:/x"}},
		{errdefs.ErrInvalid, []string{"a:/x", "b:/x/y"}},
		{errdefs.ErrInvalid, make([]string, 17)},
	} {
		if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts(tt.mounts...)); !errors.Is(err, tt.kind) {
			t.Errorf("%q: %v; want %v", tt.mounts, err, tt.kind)
		}
	}
	servertest.MustCreate(t, c, requestWithMounts("a:/x", "b:/xy"))
}

// TestFailedRemoveKeepsVolumeUsable checks that a volume stays usable if its node fails to delete it.
func TestFailedRemoveKeepsVolumeUsable(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	makeVolume(t, c, volumes.Request{Name: "v"})
	c.Node.Fail(errdefs.Conflictf("nothing is mounted"))
	if err := c.Volumes.Remove(t.Context(), "v"); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "nothing is mounted") {
		t.Errorf("%v", err)
	}
	c.Node.Fail(nil)
	servertest.MustCreate(t, c, requestWithMounts("v:/v"))
}

// TestSecondWriterFailsImmediately checks that the second of two creates does not wait for a volume that the first sandbox uses.
func TestSecondWriterFailsImmediately(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	makeVolume(t, c, volumes.Request{Name: "v"})
	first, err := c.Volumes.Reserve(t.Context(), []volumes.MountRequest{{Volume: "v", Path: "/v"}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts("v:/v")); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "allows one writer or several readers") {
		t.Errorf("%v", err)
	}
	first.Release(nil)
	servertest.MustCreate(t, c, requestWithMounts("v:/v"))
}

// TestFailedCreateReleasesVolumes checks that a failed create releases its volumes.
func TestFailedCreateReleasesVolumes(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	makeVolume(t, c, volumes.Request{Name: "v"})
	c.Node.Fail(errdefs.Exhaustedf("full"))
	if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts("v:/v")); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("%v", err)
	}
	c.Node.Fail(nil)
	c.Agents.Set(c.Node.ID, nil)
	if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts("v:/v")); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("Create on a disconnected node: %v", err)
	}
	c.Join(t, c.Node)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Sandboxes.Create(ctx, requestWithMounts("v:/v")); !errors.Is(err, context.Canceled) {
		t.Errorf("Create for a caller who has left: %v", err)
	}
	c.Node.Fail(context.DeadlineExceeded)
	_, err := c.Sandboxes.Create(t.Context(), requestWithMounts("v:/v"))
	c.Node.Fail(nil)
	_, again := c.Sandboxes.Create(t.Context(), requestWithMounts("v:/v"))
	if err == nil || !errors.Is(again, errdefs.ErrConflict) || !strings.Contains(again.Error(), "did not respond") {
		t.Errorf("after a create with an unknown outcome (%v): %v", err, again)
	}
}

// TestVolumeSnapshotAndClone creates a snapshot and a clone, and checks that neither is allowed while a sandbox writes.
func TestVolumeSnapshotAndClone(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	makeVolume(t, c, volumes.Request{Name: "v", SizeBytes: 1 << 30})
	box := servertest.MustCreate(t, c, requestWithMounts("v:/v"))
	if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "s", From: "v", Snapshot: true}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("while a sandbox writes: %v", err)
	}
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Fatal(err)
	}
	servertest.MustCreate(t, c, requestWithMounts("v:/v:ro"))
	s := makeVolume(t, c, volumes.Request{Name: "s", From: "v", Snapshot: true})
	if s.SizeBytes != 1<<30 || !c.Node.HasVolume(s.ID) {
		t.Errorf("%+v", s)
	}
	if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts("s:/s")); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "snapshot") {
		t.Errorf("write to a snapshot: %v", err)
	}
	if _, err := c.Volumes.Resize(t.Context(), "s", 2<<30); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "snapshot") {
		t.Errorf("resize of a snapshot: %v", err)
	}
	servertest.MustCreate(t, c, requestWithMounts("s:/s:ro"))
	makeVolume(t, c, volumes.Request{Name: "next", From: "s"})
	if v, err := c.Volumes.Resize(t.Context(), "next", 2<<30); err != nil || v.SizeBytes != 2<<30 {
		t.Errorf("%+v, %v", v, err)
	}
	servertest.MustCreate(t, c, requestWithMounts("next:/n"))
	if _, err := c.Volumes.Resize(t.Context(), "next", 3<<30); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("Resize of a mounted volume: %v", err)
	}
}

// TestCopyVolumeOfPausedSandbox copies the volume of a paused sandbox, and discards the copy if the sandbox resumed meanwhile.
func TestCopyVolumeOfPausedSandbox(t *testing.T) {
	for _, shared := range []bool{false, true} {
		c := servertest.NewCluster(t, nil)
		makeVolume(t, c, volumes.Request{Name: "v", Shared: shared})
		box := servertest.MustCreate(t, c, requestWithMounts("v:/v"))
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "s", From: "v"}); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "pause") {
			t.Errorf("copy while the sandbox is running: %v", err)
		}
		if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); err != nil {
			t.Fatal(err)
		}
		makeVolume(t, c, volumes.Request{Name: "s", From: "v", Snapshot: true})
		c.Node.WhileCopying(func() {
			if _, err := c.Sandboxes.Resume(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: time.Minute}); err != nil {
				t.Error(err)
			}
			if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); err != nil {
				t.Error(err)
			}
		})
		before := c.Node.VolumeCount()
		if _, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "torn", From: "v"}); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), string(box.ID)) {
			t.Errorf("sandbox resumed during the copy: %v", err)
		}
		if after := c.Node.VolumeCount(); after != before {
			t.Errorf("node has %d volumes after a discarded copy, want %d", after, before)
		}
	}
}

// TestVolumeRejectsInvalidSizes checks that invalid sizes are rejected with one message, without calling a node.
func TestVolumeRejectsInvalidSizes(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, err := c.Volumes.Create(t.Context(), volumes.Request{Name: "v", SizeBytes: 10 << 20})
	if want := "size of 10 MiB: expected at least 16 MiB"; !errors.Is(err, errdefs.ErrInvalid) || err.Error() != want {
		t.Errorf("got %v; want %s", err, want)
	}
}
