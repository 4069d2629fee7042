package volume

import (
	"archive/tar"
	"context"
	"errors"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// newHostManager returns a manager with an allowed root. The root has the directories offered and other, each with a file, and links to other.
func newHostManager(t *testing.T) (k *Manager, root string) {
	t.Helper()
	k, root = newTestManager(t), t.TempDir()
	k.cfg.HostPaths, k.cfg.DataDir = []string{root + "/link", root}, root+"/lib/cloister"
	err := errors.Join(os.MkdirAll(k.cfg.DataDir+"/node", 0o700), os.Mkdir(root+"/offered", 0o700), os.Mkdir(root+"/other", 0o700),
		os.WriteFile(root+"/offered/file", []byte("offered"), 0o600), os.WriteFile(root+"/other/file", []byte("secret"), 0o600),
		os.Symlink("other", root+"/link"), os.Symlink("../other", root+"/offered/out"))
	if err != nil {
		t.Fatal(err)
	}
	return k, root
}

func hostVolume(h types.HostDir) *agentv1.Volume {
	return &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: &agentv1.Storage{Driver: string(types.StorageHost), Parameters: h.Parameters()}}
}

func (k *Manager) offerTestDir(t *testing.T, h types.HostDir) types.VolumeID {
	t.Helper()
	v := hostVolume(h)
	if err := k.put(t.Context(), v, true); err != nil {
		t.Fatal(err)
	}
	return types.VolumeID(v.GetId())
}

func TestHostDirIsRejected(t *testing.T) {
	k, root := newHostManager(t)
	for h, want := range map[types.HostDir]string{
		{Path: root + "-more"}:                                "host-paths",
		{Path: root + "/.."}:                                  "dot segments",
		{Path: root + "/link"}:                                "symbolic link",
		{Path: root + "/none"}:                                "does not exist",
		{Path: root + "/offered/file"}:                        "not a directory",
		{Path: root + "/lib"}:                                 "own data",
		{Path: root + "/lib/cloister/node"}:                   "own data",
		{Path: root + "/offered", Node: "bbbbbb"}:             "only on node",
		{Path: root + "/offered", FileSystem: "nfs4 at /mnt"}: "mount its file system",
	} {
		if err := k.put(t.Context(), hostVolume(h), true); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v; want %q", h, err, want)
		}
	}
	if left := Drivers(k.cfg.Dir); len(left) > 0 {
		t.Errorf("records of rejected directories: %v", left)
	}
}

func TestHostDirIsNotManaged(t *testing.T) {
	k, root := newHostManager(t)
	h, ctx := types.HostDir{Path: root + "/offered"}, t.Context()
	if err := markNew(h.Path); err != nil { // any other volume would be adopted now
		t.Fatal(err)
	}
	files, err := os.OpenRoot(root)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = files.Close() }()
	before, beforeErr := lastChange(ctx, files)
	removed, purged := k.offerTestDir(t, h), k.offerTestDir(t, h)
	if top, err := k.Adopt(ctx, purged, 7, 7); top || err != nil {
		t.Errorf("Adopt: %v, %v", top, err)
	}
	managed, _ := k.createTestVolume(t)
	if _, err := k.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: hostVolume(h), CopyOf: string(managed)}); err == nil {
		t.Error("a volume was cloned into the directory")
	}
	err = errors.Join(k.CopyVolumes(ctx, t.TempDir()+"/backup", nil, func(_ types.VolumeID, do func() error) error { return do() }),
		k.remove(ctx, &agentv1.RemoveVolumeRequest{VolumeId: string(removed), Volume: hostVolume(h)}), Purge(ctx, k.cfg))
	after, afterErr := lastChange(ctx, files)
	if err = errors.Join(err, beforeErr, afterErr); err != nil || !after.Equal(before) || !exists(h.Path+"/file") {
		t.Errorf("the last change was at %v, and now at %v: %v", before, after, err)
	}
}

func TestSubPath(t *testing.T) {
	k, root := newHostManager(t)
	host := k.offerTestDir(t, types.HostDir{Path: root + "/offered"})
	managed, files := k.createTestVolume(t)
	if err := os.Symlink(root+"/other", files+"/out"); err != nil {
		t.Fatal(err)
	}
	for id, dir := range map[types.VolumeID]string{host: root + "/offered", managed: files} {
		if _, err := k.Source(t.Context(), id, "a/b", false); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("a missing subpath: %v", err)
		}
		if _, err := k.Source(t.Context(), id, "a/b", true); err != nil || !exists(dir+"/a/b") {
			t.Errorf("a new subpath: %v", err)
		}
		for _, sub := range []string{"out", "out/new", "../other/new"} {
			if _, err := k.Source(t.Context(), id, sub, true); err == nil || exists(root+"/other/new") {
				t.Errorf("subpath %s has left the volume: %v", sub, err)
			}
		}
	}
	k.cfg.HostPaths = nil
	if _, err := k.Source(t.Context(), host, "", false); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("after the setting was removed: %v", err)
	}
}

func TestHostDirContent(t *testing.T) {
	k, root := newHostManager(t)
	writable, readOnly := k.offerTestDir(t, types.HostDir{Path: root + "/offered"}), k.offerTestDir(t, types.HostDir{Path: root + "/offered", ReadOnly: true})
	archive := func(h *tar.Header) string {
		var out strings.Builder
		if w := tar.NewWriter(&out); errors.Join(w.WriteHeader(h), w.Close()) != nil {
			t.Fatal("cannot write an archive")
		}
		return out.String()
	}
	send := func(id types.VolumeID, request, body string, status int, want string) {
		t.Helper()
		method, target, _ := strings.Cut(request, " ")
		w := httptest.NewRecorder()
		k.Content(func(context.Context) bool { return true }).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, "/volumes/"+string(id)+"/"+target, strings.NewReader(body)))
		if w.Code != status || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s; want %d %s", request, w.Code, w.Body, status, want)
		}
	}
	send(readOnly, "DELETE path?path=file", "", 409, "read-only")
	send(readOnly, "GET file?path=file", "", 200, "offered")
	send(writable, "GET file?path=out/file", "", 400, "escapes")
	send(writable, "GET file?path=../other/file", "", 404, "")
	send(writable, "DELETE path?path=/", "", 400, "root of the volume")
	send(writable, "PUT file?path=a/new", "x", 201, `"mode":420`)
	send(writable, "GET path?path=a", "", 200, `"mode":493`)
	send(writable, "PUT file?path=new&mode=2541", "x", 400, "setuid")
	send(writable, "PUT file?path=new&uid=0", "x", 400, "owner")
	send(writable, "PATCH path?path=file", `{"mode":2541}`, 400, "setuid")
	send(writable, "PATCH path?path=/", `{"gid":7}`, 400, "owner")
	send(writable, "PUT tree?path=/&exact=true", archive(&tar.Header{Name: "program", Mode: 0o6777}), 204, "")
	send(writable, "GET path?path=program", "", 200, `"mode":493`)
	send(writable, "PUT tree?path=/", archive(&tar.Header{Name: "second", Typeflag: tar.TypeLink, Linkname: "file"}), 400, "hard links")
	if err := errors.Join(os.Rename(root+"/offered", root+"/old"), os.Symlink("other", root+"/offered")); err != nil {
		t.Fatal(err)
	}
	send(writable, "GET file?path=file", "", 409, "symbolic link")
}
