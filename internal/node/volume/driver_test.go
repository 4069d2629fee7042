package volume

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// newManagerWithDirs returns the manager of a host whose settings allow a directory.
func newManagerWithDirs(t *testing.T, name types.NodeID, dirs ...string) *Manager {
	t.Helper()
	return New(Config{Node: name, Dir: filepath.Join(t.TempDir(), "volumes"), Mounts: filepath.Join(t.TempDir(), "mounts"), Dirs: dirs, Plugins: t.TempDir(), Disk: newTestDisk(), Log: slog.New(slog.DiscardHandler)})
}

func onPath(dir string) *agentv1.Storage {
	return &agentv1.Storage{Driver: string(types.StoragePath), Parameters: map[string]string{"dir": dir}}
}

// TestPath has two hosts share a directory, and a third that has not mounted it.
func TestPath(t *testing.T) {
	common, ctx := t.TempDir(), t.Context()
	one, two, third := newManagerWithDirs(t, "one", common), newManagerWithDirs(t, "two", filepath.Dir(common)), newManagerWithDirs(t, "third")
	v := &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: onPath(common)}
	id := types.VolumeID(v.GetId())
	if err := two.put(ctx, v, true); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("a volume that was created and is missing: %v", err)
	}
	if err := errors.Join(one.put(ctx, v, false), two.put(ctx, v, true)); err != nil {
		t.Fatal(err)
	}
	at, err := one.Files(ctx, id)
	also, err2 := New(two.cfg).Files(ctx, id) // as after a restart
	if errors.Join(err, err2) != nil || at != also || !strings.HasPrefix(at, common) {
		t.Errorf("%s and %s, %v, %v", at, also, err, err2)
	}
	if err := third.put(ctx, v, true); !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "storage-dirs") {
		t.Errorf("a directory that the settings do not list: %v", err)
	}
	v.Storage.Keep = true
	if _, err := two.RemoveVolume(ctx, &agentv1.RemoveVolumeRequest{VolumeId: v.GetId(), Volume: v}); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(common, keptPrefix+v.GetId(), filesDir)); err != nil {
		t.Errorf("files that the class keeps: %v", err)
	}
	if _, err := one.Files(ctx, id); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("removed by the other host: %v", err)
	}
}

// TestMissingDirectory removes a class's directory, as if its file system were unmounted. Unreachable files must not be treated as deleted.
func TestMissingDirectory(t *testing.T) {
	dir, ctx := filepath.Join(t.TempDir(), "mnt"), t.Context()
	away := dir + "-away"
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	k := newManagerWithDirs(t, "one", dir)
	v := &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: onPath(dir)}
	if err := errors.Join(k.put(ctx, v, false), os.Rename(dir, away)); err != nil {
		t.Fatal(err)
	}
	remove := func() error {
		_, err := k.RemoveVolume(ctx, &agentv1.RemoveVolumeRequest{VolumeId: v.GetId(), Volume: v})
		return err
	}
	_, openErr := k.Files(ctx, types.VolumeID(v.GetId()))
	for what, err := range map[string]error{
		"remove": remove(), "open": openErr, "create another": k.put(ctx, &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: onPath(dir)}, false),
	} {
		if !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), dir) {
			t.Errorf("%s without the directory: %v", what, err)
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := remove(); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), dir) {
		t.Errorf("remove with an empty mount point: %v", err)
	}
	if err := errors.Join(os.Remove(dir), os.Rename(away, dir), remove(), remove()); err != nil {
		t.Errorf("remove after the directory is back: %v", err)
	}
	k.sweep(ctx)
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v is left, %v", left, err)
	}
}

func TestProbe(t *testing.T) {
	common, other, ctx := t.TempDir(), t.TempDir(), t.Context()
	one, two := newManagerWithDirs(t, "one", common, other), newManagerWithDirs(t, "two", common, other)
	resp, err := one.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: onPath(common), Leave: "seen"})
	if err != nil || resp.GetBytesPerSecond() <= 0 || resp.GetFlush().AsDuration() <= 0 {
		t.Errorf("%v, %v", resp, err)
	}
	if _, err := two.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: onPath(common), Mark: "seen"}); err != nil {
		t.Error(err)
	}
	if _, err := two.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: onPath(other), Mark: "seen"}); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "differs from the one") {
		t.Errorf("a different directory than the first host's: %v", err)
	}
	if _, err := two.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: onPath(filepath.Join(other, "none"))}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("missing directory: %v", err)
	}
	if _, err := one.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: onPath(common), Leave: "seen", Forget: true}); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(common); err != nil || len(left) > 0 {
		t.Errorf("%v is left, %v", left, err)
	}
	if _, err := one.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{}); err != nil {
		t.Errorf("the data directory: %v", err)
	}
}

// TestPlugin uses a script that stores volumes under a directory and logs its calls.
func TestPlugin(t *testing.T) {
	k, ctx := newManagerWithDirs(t, "one"), t.Context()
	disks := t.TempDir()
	script := `#!/bin/sh
in=$(cat)
id=$(printf %s "$in" | sed 's/.*"volume":"\([^"]*\)".*/\1/')
echo "$1" >> ` + disks + `/log
case $1 in
create) case $in in *'"pool":"full"'*) echo '{"error":"the pool is full"}'; exit 1;; *'"pool":"slow"'*) exec sleep 60;; esac; mkdir -p ` + disks + `/$id ;;
attach) echo '{"path":"` + disks + `/'$id'"}' ;;
delete) rmdir ` + disks + `/$id ;;
esac
`
	if err := os.WriteFile(filepath.Join(k.cfg.Plugins, "disks"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	class := func(pairs ...string) *agentv1.Storage {
		s := &agentv1.Storage{Driver: string(types.StorageExec), Parameters: map[string]string{"plugin": "disks"}}
		for i := 0; i < len(pairs); i += 2 {
			s.Parameters[pairs[i]] = pairs[i+1]
		}
		return s
	}
	if resp, err := k.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: class()}); err != nil || resp.GetBytesPerSecond() <= 0 {
		t.Errorf("probe: %v, %v", resp, err)
	}
	v := &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: class()}
	if err := k.put(ctx, v, false); err != nil {
		t.Fatal(err)
	}
	for range 2 { // attached once
		if dir, err := k.Files(ctx, types.VolumeID(v.GetId())); err != nil || dir != filepath.Join(disks, v.GetId()) {
			t.Errorf("%s, %v", dir, err)
		}
	}
	if info, err := os.Stat(filepath.Join(disks, v.GetId())); err != nil || info.Mode().Perm() != openMode {
		t.Errorf("the volume is not writable by sandbox users: %v, %v", info, err)
	}
	if _, err := k.ReleaseVolume(ctx, &agentv1.ReleaseVolumeRequest{VolumeId: v.GetId()}); err != nil {
		t.Error(err)
	}
	if _, err := k.RemoveVolume(ctx, &agentv1.RemoveVolumeRequest{VolumeId: v.GetId(), Volume: v}); err != nil {
		t.Error(err)
	}
	log, err := os.ReadFile(filepath.Join(disks, "log"))
	if want := "probe,create,attach,detach,delete,create,attach,detach,detach,delete"; err != nil || strings.Join(strings.Fields(string(log)), ",") != want {
		t.Errorf("calls %q, %v; want %s", log, err, want)
	}
	full := &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: class("pool", "full")}
	if err := k.put(ctx, full, false); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "the pool is full") {
		t.Errorf("the plugin's error: %v", err)
	}
	slow := &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: class("pool", "slow")}
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if err := k.put(short, slow, false); err == nil || !strings.Contains(err.Error(), "was killed") {
		t.Errorf("a slow plugin: %v; want an error about the kill", err)
	}
	for name, kind := range map[string]error{"../disks": errdefs.ErrInvalid, "none": errdefs.ErrConflict} {
		if _, err := k.ProbeStorage(ctx, &agentv1.ProbeStorageRequest{Storage: class("plugin", name)}); !errors.Is(err, kind) {
			t.Errorf("%q: %v", name, err)
		}
	}
}

// TestPluginDetaches checks that a volume is detached after a first attach that returns no directory, and when the host is purged.
func TestPluginDetaches(t *testing.T) {
	k, dir := newManagerWithDirs(t, "one"), t.TempDir()
	script := `#!/bin/sh
cd ` + dir + `
case $1 in
attach) touch attached; cat answer ;;
detach) rm -f attached ;;
esac
`
	succeed(t, os.WriteFile(filepath.Join(k.cfg.Plugins, "disks"), []byte(script), 0o700))
	v := &agentv1.Volume{Id: string(types.NewVolumeID()), Storage: &agentv1.Storage{Driver: string(types.StorageExec), Parameters: map[string]string{"plugin": "disks"}}}
	for _, answer := range []string{"no JSON", `{"path":"/no/such/directory"}`} {
		succeed(t, os.WriteFile(filepath.Join(dir, "answer"), []byte(answer), 0o600))
		if err := k.put(t.Context(), v, false); err == nil || exists(filepath.Join(dir, "attached")) {
			t.Errorf("%s: %v; want an error, and the volume detached", answer, err)
		}
	}
	succeed(t, os.WriteFile(filepath.Join(dir, "answer"), []byte(`{"path":"`+dir+`"}`), 0o600), k.put(t.Context(), v, false))
	succeed(t, os.Remove(filepath.Join(dir, "answer")))
	if _, err := New(k.cfg).Files(t.Context(), types.VolumeID(v.GetId())); err == nil || !exists(filepath.Join(dir, "attached")) {
		t.Errorf("failed attach after a restart: %v; want an error, and the volume still attached", err)
	}
	succeed(t, Purge(t.Context(), k.cfg))
	if exists(filepath.Join(dir, "attached")) {
		t.Error("the volume is still attached after Purge")
	}
}

// TestPurge checks that files in other directories are deleted or retained according to their volume's class.
func TestPurge(t *testing.T) {
	dir, ctx := t.TempDir(), t.Context()
	k := newManagerWithDirs(t, "one", dir)
	ids := make(map[string]types.VolumeID)
	for name, s := range map[string]*agentv1.Storage{
		"deleted": {Driver: string(types.StorageLocal), Parameters: map[string]string{"dir": dir}},
		"kept":    {Driver: string(types.StorageLocal), Parameters: map[string]string{"dir": dir}, Keep: true},
		"common":  onPath(dir),
	} {
		ids[name] = types.NewVolumeID()
		if err := k.put(ctx, &agentv1.Volume{Id: string(ids[name]), Storage: s}, false); err != nil {
			t.Fatal(err)
		}
	}
	if err := Purge(ctx, k.cfg); err != nil {
		t.Fatal(err)
	}
	var left []string
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		left = append(left, e.Name())
	}
	if want := []string{keptPrefix + string(ids["kept"]), string(ids["common"])}; err != nil || !slices.Equal(want, left) {
		t.Errorf("left: %v, %v; want %v", left, err, want)
	}
}
