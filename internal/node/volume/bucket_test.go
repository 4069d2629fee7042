package volume

import (
	"errors"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/s3"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

// bucketOf returns a function that creates hosts that share a bucket on loopback.
func bucketOf(t *testing.T) (store *s3.Bucket, machine func(name string) *Manager) {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket("kept"); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	t.Cleanup(srv.Close)
	store, err := s3.New(s3.Config{Endpoint: srv.URL, Bucket: "kept", Region: "us-east-1", AccessKey: "key", SecretKey: "secret", Transport: srv.Client().Transport})
	if err != nil {
		t.Fatal(err)
	}
	return store, func(name string) *Manager {
		return New(Config{Node: types.NodeID(name), Dir: filepath.Join(t.TempDir(), name), Bucket: store, Disk: newTestDisk(), Log: slog.New(slog.DiscardHandler)})
	}
}

func inBucket(id types.VolumeID, generation int64) *agentv1.Volume {
	return &agentv1.Volume{Id: string(id), Generation: generation, CopyKey: []byte(strings.Repeat("k", 32)), Storage: &agentv1.Storage{Driver: string(types.StorageBucket)}}
}

// runDueBackup runs the backup that is due, and returns its report to the server.
func (k *Manager) runDueBackup(t *testing.T) *nodev1.VolumeCopy {
	t.Helper()
	id, h, _ := k.backups.take(time.Now().Add(time.Hour))
	if id == "" {
		t.Fatal("no backup is due")
	}
	k.backUp(t.Context(), id, h)
	news := k.UnreportedBackups()
	if len(news) != 1 {
		t.Fatalf("unreported backups: %v; want one", news)
	}
	k.MarkBackupsReported(news)
	if again := k.UnreportedBackups(); len(again) > 0 {
		t.Errorf("reported again: %v", again)
	}
	return news[0]
}

// TestVolumeSurvivesItsNode recovers a volume on a second host. The first host then returns.
func TestVolumeSurvivesItsNode(t *testing.T) {
	store, machine := bucketOf(t)
	one, two, id, ctx := machine("one"), machine("two"), types.NewVolumeID(), t.Context()
	if err := one.put(ctx, inBucket(id, 0), false); err != nil {
		t.Fatal(err)
	}
	files, err := one.Files(ctx, id)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(files, "notes"), []byte("kept"), 0o600); err != nil {
		t.Fatal(err)
	}
	copied := one.runDueBackup(t)
	if copied.GetError() != "" || copied.GetVolumeId() != string(id) || copied.GetTime() == nil {
		t.Errorf("first backup: %v", copied)
	}
	resp, err := two.PutVolume(ctx, &agentv1.PutVolumeRequest{Volume: inBucket(id, 1), Made: true, Recover: true})
	if err != nil || resp.GetCopiedAt().AsTime().After(copied.GetTime().AsTime()) {
		t.Fatalf("%v, %v", resp, err)
	}
	there, err := two.Files(ctx, id)
	if err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(filepath.Join(there, "notes")); err != nil || string(text) != "kept" {
		t.Errorf("recovered %q, %v", text, err)
	}
	again := New(one.cfg) // the first host restarts
	if err := os.WriteFile(filepath.Join(files, "notes"), []byte("too late"), 0o600); err != nil {
		t.Fatal(err)
	}
	if late := again.runDueBackup(t); !strings.Contains(late.GetError(), "taken it over") {
		t.Errorf("backup by the previous owner: %v", late)
	}
	if _, err := again.ReleaseVolume(ctx, &agentv1.ReleaseVolumeRequest{VolumeId: string(id)}); err != nil {
		t.Fatal(err)
	}
	if _, err := again.Files(ctx, id); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("Files on the previous owner: %v", err)
	}
	aside, _ := filepath.Glob(filepath.Join(one.cfg.Dir, keptPrefix+string(id)+"-*", filesDir, "notes"))
	if len(aside) != 1 {
		t.Errorf("files retained by the previous owner: %v", aside)
	}
	if c := two.runDueBackup(t); c.GetError() != "" || c.GetGeneration() != 1 {
		t.Errorf("backup by the new owner: %v", c)
	}
	if _, err := two.RemoveVolume(ctx, &agentv1.RemoveVolumeRequest{VolumeId: string(id), Volume: inBucket(id, 1)}); err != nil {
		t.Fatal(err)
	}
	if err := two.deleteBackups(ctx); err != nil {
		t.Error(err)
	}
	if left, err := store.List(ctx, "volumes/"); err != nil || len(left) > 0 {
		t.Errorf("left in the bucket: %v, %v", left, err)
	}
}

func TestProbeBucket(t *testing.T) {
	_, machine := bucketOf(t)
	_, others := bucketOf(t)
	how := &agentv1.Storage{Driver: string(types.StorageBucket)}
	if _, err := newTestManager(t).ProbeStorage(t.Context(), &agentv1.ProbeStorageRequest{Storage: how}); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "s3-bucket") {
		t.Errorf("without a bucket: %v", err)
	}
	one := machine("one")
	if _, err := one.ProbeStorage(t.Context(), &agentv1.ProbeStorageRequest{Storage: how, Leave: "seen"}); err != nil {
		t.Fatal(err)
	}
	if _, err := machine("two").ProbeStorage(t.Context(), &agentv1.ProbeStorageRequest{Storage: how, Mark: "seen"}); err != nil {
		t.Error(err)
	}
	if _, err := others("three").ProbeStorage(t.Context(), &agentv1.ProbeStorageRequest{Storage: how, Mark: "seen"}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("another bucket: %v", err)
	}
	if _, err := one.ProbeStorage(t.Context(), &agentv1.ProbeStorageRequest{Storage: how, Leave: "seen", Forget: true}); err != nil {
		t.Error(err)
	}
}
