package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/node/s3"
)

// countingStore counts the bytes that are written.
type countingStore struct {
	Store
	put  int64
	fail bool
}

func (c *countingStore) Put(ctx context.Context, name string, r io.Reader, size int64, key []byte) error {
	if c.put += size; c.fail {
		return errdefs.Unavailablef("the bucket is away")
	}
	return c.Store.Put(ctx, name, r, size, key)
}

// open returns a bucket of a service on loopback.
func open(t *testing.T) *countingStore {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket("kept"); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	t.Cleanup(srv.Close)
	b, err := s3.New(s3.Config{Endpoint: srv.URL, Bucket: "kept", Region: "us-east-1", AccessKey: "key", SecretKey: "secret", Transport: srv.Client().Transport})
	if err != nil {
		t.Fatal(err)
	}
	return &countingStore{Store: b}
}

// memory is an in-memory store.
type memory map[string][]byte

func (m memory) Put(_ context.Context, name string, r io.Reader, _ int64, _ []byte) error {
	raw, err := io.ReadAll(r)
	m[name] = raw
	return err
}

func (m memory) GetSealed(_ context.Context, name string, from int64, _ []byte) (io.ReadCloser, error) {
	raw, ok := m[name]
	if !ok {
		return nil, errdefs.NotFoundf("there is no %s", name)
	}
	return io.NopCloser(bytes.NewReader(raw[from:])), nil
}

func (m memory) List(_ context.Context, prefix string) ([]string, error) {
	var out []string
	for name := range m {
		if strings.HasPrefix(name, prefix) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out, nil
}

func (m memory) Remove(_ context.Context, name string) error {
	delete(m, name)
	return nil
}

func newTestRepository(s Store, generation int64) *Repository {
	return &Repository{Store: s, Prefix: "volumes/one/", Key: bytes.Repeat([]byte("k"), 32), Generation: generation, Keep: 2}
}

func write(t *testing.T, path string, data []byte) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644)); err != nil {
		t.Fatal(err)
	}
}

func save(t *testing.T, v *Repository, dir, state string) Info {
	t.Helper()
	c, err := v.Save(t.Context(), dir, state)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// describeTree returns everything that must match in a restored directory.
func describeTree(t *testing.T, dir string) string {
	t.Helper()
	cmd := exec.Command("sh", "-c", `find . \( -type f -printf '%P %m %U %G %n %T@ %s ' -exec sha256sum {} \; \) -o -type l -printf '%P %l\n' -o -printf '%P %m %U %G %T@\n' | LC_ALL=C sort`)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

func random(n int, seed uint64) []byte {
	r := rand.New(rand.NewPCG(seed, 1))
	out := make([]byte, n)
	for i := range out {
		out[i] = byte(r.Uint32())
	}
	return out
}

func TestBackupIsRestored(t *testing.T) {
	store, dir, state := open(t), t.TempDir(), t.TempDir()
	write(t, filepath.Join(dir, "a", "deep", "file"), []byte("text"))
	write(t, filepath.Join(dir, "a-b"), nil)
	write(t, filepath.Join(dir, "a", "\xff\xfe no text"), random(3<<20+5, 1))
	err := errors.Join(
		os.Symlink("../../outside", filepath.Join(dir, "a", "link")), os.Link(filepath.Join(dir, "a-b"), filepath.Join(dir, "same")),
		os.WriteFile(filepath.Join(dir, "hole"), []byte("x"), 0o640), os.Truncate(filepath.Join(dir, "hole"), 1<<26), os.Chmod(filepath.Join(dir, "a"), 0o1777),
		exec.Command("mkfifo", filepath.Join(dir, "pipe")).Run(),
	)
	if err != nil {
		t.Fatal(err)
	}
	c := save(t, newTestRepository(store, 1), dir, state)
	if store.put > 4<<20 || c.Files != 9 {
		t.Errorf("wrote %d bytes for backup %+v", store.put, c)
	}
	if err := os.Remove(filepath.Join(dir, "pipe")); err != nil {
		t.Fatal(err)
	}
	save(t, newTestRepository(store, 1), dir, state) // the directory's time has changed
	for range 2 {
		store.put = 0
		if again := save(t, newTestRepository(store, 1), dir, state); store.put > 0 || !again.Time.After(c.Time) {
			t.Errorf("a backup without changes wrote %d bytes: %+v", store.put, again)
		}
	}
	to, next := t.TempDir(), t.TempDir()
	if _, err := newTestRepository(store, 2).Restore(t.Context(), to, next); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(describeTree(t, dir), describeTree(t, to)); diff != "" {
		t.Errorf("(-saved +restored):\n%s", diff)
	}
	store.put = 0
	if c := save(t, newTestRepository(store, 2), to, next); store.put > 10<<10 {
		t.Errorf("a backup after a restore wrote %d bytes: %+v", store.put, c)
	}
}

func TestBackupIsIncremental(t *testing.T) {
	store, dir, state := open(t), t.TempDir(), t.TempDir()
	big := random(9<<20, 1)
	write(t, filepath.Join(dir, "database"), big)
	for i := range 50 {
		write(t, filepath.Join(dir, strconv.Itoa(i)), random(1000, uint64(i)))
	}
	save(t, newTestRepository(store, 1), dir, state)
	big[5<<20]++
	write(t, filepath.Join(dir, "database"), big)
	write(t, filepath.Join(dir, "7"), []byte("new"))
	store.put = 0
	if save(t, newTestRepository(store, 1), dir, state); store.put > 1<<20+100<<10 {
		t.Errorf("changing one byte of a large file and one small file wrote %d bytes", store.put)
	}
}

// TestOldBackupsArePruned changes files repeatedly. The store must retain the last backups in few packs, at no more than twice their size.
func TestOldBackupsArePruned(t *testing.T) {
	store, dir, state := memory{}, t.TempDir(), t.TempDir() // an S3 service would dominate the run time
	for i := range 50 {
		for j := range 40 {
			if j == i%40 || i == 0 {
				write(t, filepath.Join(dir, strconv.Itoa(j)), random(30_000, uint64(i*100+j)))
			}
		}
		save(t, newTestRepository(store, 1), dir, state)
	}
	names, err := store.List(t.Context(), "volumes/one/copies/")
	if err != nil || len(names) != 2 {
		t.Errorf("backups %v, %v; want 2", names, err)
	}
	packs, err := store.List(t.Context(), "volumes/one/packs/")
	if err != nil || len(packs) > maxSmall+4 {
		t.Errorf("%d packs, %v", len(packs), err)
	}
	h, err := newTestRepository(store, 1).head(t.Context(), names[len(names)-1][len("volumes/one/copies/"):])
	if err != nil {
		t.Fatal(err)
	}
	kept := int64(0)
	for _, u := range h.Packs {
		kept += u.Size
	}
	if kept > 2*h.Bytes {
		t.Errorf("packs use %d bytes for %d bytes of data", kept, h.Bytes)
	}
	to := t.TempDir()
	if _, err := newTestRepository(store, 2).Restore(t.Context(), to, t.TempDir()); err != nil || describeTree(t, dir) != describeTree(t, to) {
		t.Errorf("the restore failed or its contents differ: %v", err)
	}
	if err := newTestRepository(store, 2).Remove(t.Context()); err != nil {
		t.Error(err)
	}
	if left, err := store.List(t.Context(), ""); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestOldOwnerIsFenced has a host continue after another one has taken over.
func TestOldOwnerIsFenced(t *testing.T) {
	store, dir, state := open(t), t.TempDir(), t.TempDir()
	write(t, filepath.Join(dir, "file"), []byte("old"))
	save(t, newTestRepository(store, 1), dir, state)
	to, next := t.TempDir(), t.TempDir()
	if _, err := newTestRepository(store, 2).Restore(t.Context(), to, next); err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(dir, "file"), []byte("too late"))
	store.put = 0
	if _, err := newTestRepository(store, 1).Save(t.Context(), dir, state); !errors.Is(err, errdefs.ErrConflict) || store.put > 0 {
		t.Errorf("backup by the previous owner: %v, %d bytes", err, store.put)
	}
	write(t, filepath.Join(to, "file"), []byte("new"))
	save(t, newTestRepository(store, 2), to, next)
	last := t.TempDir()
	if _, err := newTestRepository(store, 3).Restore(t.Context(), last, t.TempDir()); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(last, "file")); err != nil || string(got) != "new" {
		t.Errorf("restored %q, %v", got, err)
	}
}

func TestInterruptedBackup(t *testing.T) {
	store, dir, state := open(t), t.TempDir(), t.TempDir()
	if _, err := newTestRepository(store, 1).Restore(t.Context(), dir, state); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("restore without a backup: %v", err)
	}
	write(t, filepath.Join(dir, "file"), []byte("old"))
	save(t, newTestRepository(store, 1), dir, state)
	write(t, filepath.Join(dir, "file"), []byte("newer"))
	store.fail = true
	if _, err := newTestRepository(store, 1).Save(t.Context(), dir, state); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "away") {
		t.Errorf("without the bucket: %v", err)
	}
	store.fail = false
	save(t, newTestRepository(store, 1), dir, state)
	to := t.TempDir()
	if _, err := newTestRepository(store, 2).Restore(t.Context(), to, t.TempDir()); err != nil || describeTree(t, dir) != describeTree(t, to) {
		t.Errorf("the restore failed or its contents differ: %v", err)
	}
}
