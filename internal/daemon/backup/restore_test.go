package backup_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/google/go-cmp/cmp"
	"github.com/klauspost/compress/zstd"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const markerFile = "server/restore-pending.json"

// TestRestoreAfterLoss deletes a server with its settings, and restores it from the file and the passphrase alone.
func TestRestoreAfterLoss(t *testing.T) {
	t.Parallel()
	ctx, dir, etc := t.Context(), filepath.Join(t.TempDir(), "data"), t.TempDir()
	s, stop := openServer(t, dir)
	secret := must(s.Store.Secret(ctx, "ca", 32))(t)
	for n := range 300 { // more than one transaction of the import
		if err := addTemplate(ctx, s.Store, n); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.History.Append(ctx, []history.Event{{Time: time.Now(), Type: "created", Message: "before the backup"}}); err != nil {
		t.Fatal(err)
	}
	s.Audit.Add(audit.Record{Time: time.Now(), Operation: "POST /v1/keys", Status: 201})
	files := map[string]string{etc + "/cloister.yaml": "domain: example.test", etc + "/storage/nfs": "key"}
	for _, name := range []string{"admin.key", "tls/ca.key", "start.json", "launch.json", "server/webhooks/a.json", "server/node-id"} {
		files[filepath.Join(dir, name)] = "content of " + name
	}
	for path, text := range files {
		writeFile(t, path, text)
	}
	s.HostFiles = []string{etc + "/cloister.yaml", etc + "/storage", etc + "/missing"}
	content, want := create(t, s, false), must(s.Store.Export(ctx))(t)
	if bytes.Contains(content, []byte("template-1")) || bytes.Contains(content, []byte("manifest")) {
		t.Error("the backup contains plain text")
	}
	stop()
	if err := errors.Join(os.RemoveAll(dir), os.RemoveAll(etc)); err != nil {
		t.Fatal(err)
	}

	r := must(restore(ctx, content, backup.RestoreOptions{DataDir: dir}))(t)
	if r.Templates != 300 || r.Replaced != "" || len(r.HostFiles) != 2 || r.AuditProblems != 0 || readFile(filepath.Join(dir, markerFile)) == "" {
		t.Errorf("result: %+v, marker %q", r, readFile(filepath.Join(dir, markerFile)))
	}
	for path, text := range files {
		if got := readFile(path); got != text {
			t.Errorf("%s: %q, want %q", path, got, text)
		}
	}
	s, _ = openServer(t, dir)
	if diff := cmp.Diff(want, must(s.Store.Export(ctx))(t)); diff != "" {
		t.Errorf("records (-before +after):\n%s", diff)
	}
	events, report := must(s.History.Query(ctx, history.Query{Limit: 10}))(t), must(s.Audit.Verify(ctx))(t)
	if !bytes.Equal(must(s.Store.Secret(ctx, "ca", 32))(t), secret) || len(events) != 1 || report.Last != 1 || len(report.Problems) > 0 {
		t.Errorf("the secret differs, or events %+v, or audit log %+v", events, report)
	}
}

// An uninstallation deletes what a restore has created outside the data directory, unless the operator has changed it since.
func TestRemoveRestoredFiles(t *testing.T) {
	t.Parallel()
	dir, etc := filepath.Join(t.TempDir(), "data"), t.TempDir()
	s, stop := openServer(t, dir)
	passphraseFile, renewed, existing := etc+"/cloister/secret/passphrase", etc+"/tls/cert.pem", etc+"/existing"
	s.HostFiles = []string{passphraseFile, renewed, existing}
	for _, path := range s.HostFiles {
		writeFile(t, path, "old")
	}
	content := create(t, s, false)
	stop()
	if err := errors.Join(os.RemoveAll(dir), os.RemoveAll(etc+"/cloister"), os.RemoveAll(etc+"/tls")); err != nil {
		t.Fatal(err)
	}
	must(restore(t.Context(), content, backup.RestoreOptions{DataDir: dir}))(t)
	writeFile(t, renewed, "new")

	if changed := must(backup.RemoveRestoredFiles(dir))(t); !slices.Equal(changed, []string{renewed}) {
		t.Errorf("changed files: %q, want %s", changed, renewed)
	}
	for path, want := range map[string]bool{etc + "/cloister": false, dir + "/restored.json": false, renewed: true, existing: true} {
		if _, err := os.Stat(path); (err == nil) != want {
			t.Errorf("%s: %v, want it to exist: %t", path, err, want)
		}
	}
}

// TestBackupOfABusyServer checks that the records, the audit log and the history of a backup agree while all three are written.
func TestBackupOfABusyServer(t *testing.T) {
	t.Parallel()
	s, _ := openServer(t, t.TempDir())
	ctx, cancel := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer cancel()
	writer.Go(func() {
		for n := 0; addTemplate(ctx, s.Store, n) == nil; n++ {
			for range 50 { // enough to rotate the files
				s.Audit.Add(audit.Record{Time: time.Now(), Key: "local", Operation: "POST /v1/templates", On: strings.Repeat("x", 100), Status: 201})
			}
			s.History.Note(history.Event{Time: time.Now(), Type: "created"})
			<-time.After(5 * time.Millisecond)
		}
	})
	attending := make(chan error, 1)
	writer.Go(func() {
		attending <- s.Store.Attend(ctx, store.Presence{Role: types.RoleNode, ID: "aaaaaa"}, time.Minute)
	})
	polltest.Until(t, "a presence", func() bool { return len(must(s.Store.Presences(ctx))(t)) > 0 || len(attending) > 0 })
	create(t, s, false) // the writer advances meanwhile
	content, dir := create(t, s, false), t.TempDir()
	cancel()
	r := must(restore(t.Context(), content, backup.RestoreOptions{DataDir: dir}))(t)
	restored, _ := openServer(t, dir)
	names := 0
	for _, e := range must(restored.Store.Export(t.Context()))(t) {
		if strings.Contains(e.Key, "/template-names/") {
			names++
		}
	}
	if online := must(restored.Store.Presences(t.Context()))(t); r.Templates == 0 || names != r.Templates || r.AuditProblems != 0 || len(online) > 0 {
		t.Errorf("%d templates with %d names, %d problems in the audit log, online members %v", r.Templates, names, r.AuditProblems, online)
	}
}

// TestRestoreDeletesNothing restores over a server that has newer data, an image that the backup lacks, and other settings.
func TestRestoreDeletesNothing(t *testing.T) {
	t.Parallel()
	ctx, dir, settings := t.Context(), t.TempDir(), filepath.Join(t.TempDir(), "cloister.yaml")
	s, stop := openServer(t, dir)
	digest := strings.Repeat("ab", 32)
	if err := s.Store.CreateDiskImage(ctx, types.DiskImage{Name: "debian", Digest: "sha256:" + digest}); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "server/images", digest), "disk")
	writeFile(t, settings, "old")
	s.HostFiles = []string{settings}
	without, with := create(t, s, false), create(t, s, true)
	writeFile(t, settings, "new")
	writeFile(t, filepath.Join(dir, "server/webhooks/new.json"), "new")
	writeFile(t, filepath.Join(dir, "node/journal.db"), "node")
	stop()

	if r := must(restore(ctx, without, backup.RestoreOptions{DataDir: t.TempDir()}))(t); !slices.Equal(r.MissingImages, []string{"default/debian"}) {
		t.Errorf("missing images: %q, want default/debian", r.MissingImages)
	}
	other := t.TempDir()
	if r := must(restore(ctx, with, backup.RestoreOptions{DataDir: other}))(t); len(r.MissingImages) > 0 || readFile(filepath.Join(other, "server/images", digest)) != "disk" {
		t.Errorf("a backup with images lacks %q", r.MissingImages)
	}
	lock := must(datadir.Acquire(ctx, dir, "test"))(t)
	if _, err := restore(ctx, without, backup.RestoreOptions{DataDir: dir, Replace: true}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("restore under a running daemon: %v, want ErrConflict", err)
	}
	lock.Release()
	if _, err := restore(ctx, without, backup.RestoreOptions{DataDir: dir}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("restore over a server: %v, want ErrConflict", err)
	}
	r := must(restore(ctx, without, backup.RestoreOptions{DataDir: dir, Replace: true}))(t)
	for path, want := range map[string]string{
		settings: "new", r.Skipped[settings]: "old", r.Replaced + "/server/webhooks/new.json": "new", dir + "/server/webhooks/new.json": "",
		dir + "/node/journal.db": "node", dir + "/server/images/" + digest: "disk",
	} {
		if got := readFile(path); got != want {
			t.Errorf("%s: %q, want %q", path, got, want)
		}
	}
	if len(r.MissingImages) > 0 {
		t.Errorf("missing images: %q, although the replaced server had them", r.MissingImages)
	}
}

// TestTarArchives restores the archive that the manuals of 0.1 and 0.2 describe, with the command and by hand.
func TestTarArchives(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, stop := openServer(t, dir)
	if err := addTemplate(t.Context(), s.Store, 1); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "admin.key"), "key")
	stop()
	for _, args := range [][]string{{"-czf", "-", "admin.key", "server"}, {"-cSf", "-", "."}} {
		content, to := must(exec.CommandContext(t.Context(), "tar", append([]string{"-C", dir}, args...)...).Output())(t), t.TempDir()
		r := must(restore(t.Context(), content, backup.RestoreOptions{DataDir: to}))(t)
		if r.Templates != 1 || readFile(filepath.Join(to, "admin.key")) != "key" || readFile(filepath.Join(to, markerFile)) == "" {
			t.Errorf("tar %s: %+v", args, r)
		}
	}
	must(datadir.Acquire(t.Context(), dir, "test"))(t).Release() // a store without a lock file, as after an extraction
	if err := os.Remove(filepath.Join(dir, markerFile)); err != nil {
		t.Errorf("an extracted archive is not marked as restored: %v", err)
	}
	must(datadir.Acquire(t.Context(), dir, "test"))(t).Release()
	if readFile(filepath.Join(dir, markerFile)) != "" {
		t.Error("a restart is marked as a restore")
	}
}

func tarOf(tb testing.TB, headers ...tar.Header) []byte {
	tb.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, h := range headers {
		body := h.Linkname
		if h.Typeflag == 0 {
			h.Size, h.Linkname = int64(len(body)), ""
		}
		if err := w.WriteHeader(&h); err != nil {
			tb.Fatal(err)
		}
		_, _ = io.WriteString(w, body[:h.Size])
	}
	_ = w.Close()
	return out.Bytes()
}

func encrypted(tb testing.TB, with string, plain []byte) []byte {
	tb.Helper()
	var out bytes.Buffer
	recipient := must(age.NewScryptRecipient(with))(tb)
	recipient.SetWorkFactor(1)
	w := must(age.Encrypt(&out, recipient))(tb)
	must(w.Write(must(zstd.NewWriter(nil))(tb).EncodeAll(plain, nil)))(tb)
	_ = w.Close()
	return out.Bytes()
}

func TestBadArchivesChangeNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, stop := openServer(t, dir)
	if err := s.Write(t.Context(), io.Discard, "too short", server.BackupOptions{}); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("a short passphrase: %v, want ErrInvalid", err)
	}
	good := create(t, s, false)
	stop()
	flipped := slices.Clone(good)
	flipped[len(flipped)-1] ^= 1
	key := readFile(filepath.Join(dir, "server/store/master.key"))
	for name, tt := range map[string]struct {
		content []byte
		kind    error
		text    string
	}{
		"empty":            {nil, errdefs.ErrInvalid, "neither a backup"},
		"text":             {bytes.Repeat([]byte("text\n"), 200), errdefs.ErrInvalid, "neither a backup"},
		"truncated":        {good[:len(good)-20], errdefs.ErrInvalid, "truncated or damaged"},
		"flipped bit":      {flipped, errdefs.ErrInvalid, "truncated or damaged"},
		"wrong passphrase": {encrypted(t, "another passphrase", nil), errdefs.ErrDenied, "passphrase"},
		"newer format":     {encrypted(t, passphrase, tarOf(t, tar.Header{Name: "manifest.json", Linkname: `{"format":3,"version":"9.0"}`})), errdefs.ErrUnsupported, "use cloister 9.0"},
		"foreign age file": {encrypted(t, passphrase, tarOf(t, tar.Header{Name: "photo.jpg"})), errdefs.ErrInvalid, "not a Cloister backup"},
		"other directory":  {tarOf(t, tar.Header{Name: "var/lib/cloister/server/store/master.key"}), errdefs.ErrInvalid, "top level"},
		"only the key":     {tarOf(t, tar.Header{Name: "server/store/master.key", Linkname: key}), errdefs.ErrInvalid, "contains the records"},
		"escaping path":    {tarOf(t, tar.Header{Name: "../escaped"}), errdefs.ErrInvalid, "relative path"},
		"symbolic link":    {tarOf(t, tar.Header{Name: "server", Typeflag: tar.TypeSymlink, Linkname: t.TempDir()}), errdefs.ErrInvalid, "regular file"},
		"node data":        {tarOf(t, tar.Header{Name: "node/volumes/x"}), errdefs.ErrUnsupported, "tar -xpf"},
	} {
		_, err := restore(t.Context(), tt.content, backup.RestoreOptions{DataDir: dir, Replace: true})
		if !errors.Is(err, tt.kind) || !strings.Contains(err.Error(), tt.text) {
			t.Errorf("%s: %v, want %v with %q", name, err, tt.kind, tt.text)
		}
		if left := must(filepath.Glob(dir + "/re*"))(t); len(left) > 0 || readFile(filepath.Join(dir, "server/store/master.key")) != key {
			t.Fatalf("%s: the data directory has changed: %q", name, left)
		}
	}
}

// FuzzVerify checks that no tar archive makes a verification panic or write outside its directory.
func FuzzVerify(f *testing.F) {
	f.Add(tarOf(f, tar.Header{Name: "admin.key", Linkname: "key"}, tar.Header{Name: "tls/", Typeflag: tar.TypeDir}))
	f.Add(tarOf(f, tar.Header{Name: "../../escaped"}))
	f.Add([]byte("\x1f\x8b\x08"))
	f.Fuzz(func(t *testing.T, content []byte) {
		tmp := t.TempDir()
		t.Setenv("TMPDIR", tmp)
		if a, err := open(t.Context(), content); err == nil {
			defer a.Close()
			if _, err := a.Verify(t.Context()); err == nil {
				t.Error("an archive without a store was verified")
			}
		}
		if left := must(os.ReadDir(tmp))(t); len(left) > 0 {
			t.Errorf("files remain: %v", left)
		}
	})
}

func TestGzippedBackupOpens(t *testing.T) {
	s, stop := openServer(t, t.TempDir())
	defer stop()
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(create(t, s, false))
	if err = errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	a := must(open(t.Context(), packed.Bytes()))(t)
	defer a.Close()
	if a.Manifest.Format != 1 {
		t.Errorf("manifest: %+v", a.Manifest)
	}
}
