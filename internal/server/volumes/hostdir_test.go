package volumes_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

func TestHostDirDecidesTheNode(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var last *servertest.Node
	for _, id := range []types.NodeID{"bbbbbb", "cccccc", "dddddd", "eeeeee", "ffffff"} {
		last = servertest.NewNode(id)
		last.NoHostDirs.Store(true)
		c.Join(t, last)
	}
	makeVolume(t, c, volumes.Request{Name: "any", Host: types.HostDir{Path: "/srv/a/", ReadOnly: true}})
	makeVolume(t, c, volumes.Request{Name: "one", Host: types.HostDir{Path: "/srv/a", Node: c.Node.ID}})
	var box types.Sandbox
	for range 4 {
		if box = servertest.MustCreate(t, c, requestWithMounts("any:/a")); box.NodeID != c.Node.ID || !box.Volumes[0].ReadOnly {
			t.Fatalf("on node %s with %+v", box.NodeID, box.Volumes)
		}
	}
	if _, err := c.Migration.Move(t.Context(), box.ID); !errors.Is(err, migration.ErrTiedToVolume) {
		t.Errorf("a move while no other node has the directory: %v", err)
	}
	last.NoHostDirs.Store(false)
	if moved, err := c.Migration.Move(t.Context(), box.ID); err != nil || moved.NodeID != last.ID || !c.Volumes.OutliveNode(&moved) {
		t.Errorf("moved to node %s: %v", moved.NodeID, err)
	}
	tied := servertest.MustCreate(t, c, requestWithMounts("one:/a"))
	if _, err := c.Migration.Move(t.Context(), tied.ID); tied.NodeID != c.Node.ID || !errors.Is(err, migration.ErrTiedToVolume) || c.Volumes.OutliveNode(&tied) {
		t.Errorf("a move from node %s with a directory of one node: %v", tied.NodeID, err)
	}
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); err != nil {
		t.Fatal(err)
	}
	last.NoHostDirs.Store(true)
	if now, _, err := c.Sandboxes.Connect(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: servertest.MinuteRequest().Timeout}); err != nil || now.NodeID != c.Node.ID {
		t.Errorf("resumed on node %s: %v", now.NodeID, err)
	}
	c.Node.NoHostDirs.Store(true)
	if _, err := c.Sandboxes.Create(t.Context(), requestWithMounts("any:/a")); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "does not exist") {
		t.Errorf("a create while no node has the directory: %v", err)
	}
}

func TestHostDirRequests(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host := types.HostDir{Path: "/srv/a"}
	makeVolume(t, c, volumes.Request{Name: "data", Host: host})
	for req, want := range map[volumes.Request]error{
		{Name: "data", Host: host}:                                 errdefs.ErrConflict,
		{Name: "a", From: "data"}:                                  errdefs.ErrUnsupported,
		{Name: "a", Host: host, SizeBytes: 1 << 30}:                errdefs.ErrInvalid,
		{Name: "a", Host: types.HostDir{ReadOnly: true}}:           errdefs.ErrInvalid,
		{Name: "a", Host: types.HostDir{Path: "srv"}}:              errdefs.ErrInvalid,
		{Name: "a", Host: types.HostDir{Path: "/a", Owner: "ada"}}: errdefs.ErrInvalid,
	} {
		if _, err := c.Volumes.Create(t.Context(), req); !errors.Is(err, want) {
			t.Errorf("%+v: %v; want %v", req, err, want)
		}
	}
	c.Node.NoHostDirs.Store(true)
	if err := c.Volumes.Remove(t.Context(), "data"); err != nil || c.Node.VolumeCount() > 0 {
		t.Errorf("remove a volume whose directory is gone: %v", err)
	}
}

func TestSubPathsFromMetadata(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	v := makeVolume(t, c, volumes.Request{Name: "data", Host: types.HostDir{Path: "/srv/a"}})
	req := requestWithMounts("data:/in")
	req.Metadata = map[string]string{types.KeyMounts: "data/in:/in:ro, data/out:/out"}
	want := []types.VolumeMount{
		{Volume: v.ID, Name: "data", SubPath: "in", Path: "/in", ReadOnly: true, Shared: true}, {Volume: v.ID, Name: "data", SubPath: "out", Path: "/out", Shared: true},
	}
	for range 4 {
		box := servertest.MustCreate(t, c, req)
		if diff := cmp.Diff(want, box.Volumes); diff != "" {
			t.Errorf("on node %s: %s", box.NodeID, diff)
		}
	}
	if got, err := c.Volumes.Get(t.Context(), "data"); err != nil || len(got.Users) != 4 || got.Users[0].ReadOnly {
		t.Errorf("users %+v, %v; want 4 writers", got.Users, err)
	}
	for _, text := range []string{"data", "data/../x:/in", "data/in:/misspelled", "data/a:/in,data/a/b:/out"} {
		req.Metadata = map[string]string{types.KeyMounts: text}
		if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%s: %v; want ErrInvalid", text, err)
		}
	}
}

func TestMountWhileRunning(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	makeVolume(t, c, volumes.Request{Name: "data"})
	makeVolume(t, c, volumes.Request{Name: "more"})
	first, second := servertest.MustCreate(t, c, requestWithMounts()), servertest.MustCreate(t, c, requestWithMounts())
	other := servertest.NewNode("bbbbbb")
	c.Join(t, other)
	makeVolume(t, c, volumes.Request{Name: "far", Host: types.HostDir{Path: "/srv/a", Node: other.ID}})
	mount := func(box *types.Sandbox, name, path string, want error) {
		t.Helper()
		if now, err := c.Sandboxes.Mount(t.Context(), box.ID, volumes.MountRequest{Volume: name, Path: path}); !errors.Is(err, want) || err == nil && len(now.Volumes) != 1 {
			t.Errorf("mount %s at %s: %+v, %v; want %v", name, path, now.Volumes, err, want)
		}
	}
	mount(&first, "data", "/data", nil)
	mount(&first, "data", "/data", nil)
	mount(&first, "more", "/data/more", errdefs.ErrInvalid)
	mount(&first, "none", "/none", errdefs.ErrNotFound)
	mount(&first, "far", "/far", errdefs.ErrConflict)
	mount(&second, "data", "/data", errdefs.ErrConflict)
	if _, err := c.Sandboxes.Pause(t.Context(), first.ID, ""); err != nil {
		t.Fatal(err)
	}
	mount(&first, "more", "/more", errdefs.ErrConflict)
	mount(&second, "more", "/more", nil)
	if err := c.Volumes.Remove(t.Context(), "far"); err != nil {
		t.Errorf("a rejected mount has left a reservation: %v", err)
	}
}

func TestUnmountReleasesTheVolume(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	makeVolume(t, c, volumes.Request{Name: "data"})
	req := requestWithMounts()
	req.Volumes = []volumes.MountRequest{{Volume: "data", Path: "/data"}}
	box := servertest.MustCreate(t, c, req)
	unmount := func(path string, want error) {
		t.Helper()
		if now, err := c.Sandboxes.Unmount(t.Context(), box.ID, path); !errors.Is(err, want) || err == nil && len(now.Volumes) != 0 {
			t.Errorf("unmount %s: %+v, %v; want %v", path, now.Volumes, err, want)
		}
	}
	unmount("data", errdefs.ErrInvalid)
	unmount("/data/", nil)
	unmount("/data", errdefs.ErrNotFound)
	box = servertest.MustCreate(t, c, req)
	if _, err := c.Sandboxes.Pause(t.Context(), box.ID, ""); err != nil {
		t.Fatal(err)
	}
	unmount("/data", errdefs.ErrConflict)
}
