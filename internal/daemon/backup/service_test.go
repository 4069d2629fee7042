package backup_test

import (
	"context"
	"errors"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// scheduled runs a daily schedule that retains three backups.
type scheduled struct {
	*backup.Service
	cluster      *servertest.Cluster
	dataDir, dir string
	failing      atomic.Bool
	all          bool
	stop         func()
}

func newScheduled(t *testing.T) *scheduled {
	t.Helper()
	s := &scheduled{cluster: servertest.NewCluster(t, nil), dataDir: t.TempDir(), dir: t.TempDir(), stop: func() {}}
	writeFile(t, filepath.Join(s.dataDir, "server/node-id"), "aaaaaa")
	t.Cleanup(func() { s.stop() })
	return s
}

func (s *scheduled) restart(t *testing.T) {
	t.Helper()
	s.stop()
	s.Service = backup.NewService(t.Context(), backup.Config{
		Schedule: backup.Schedule{
			To: must(backup.NewLocation(s.dir, nil))(t), Interval: 24 * time.Hour, Keep: 3, All: s.all, Passphrase: func() (string, error) { return passphrase, nil },
		},
		DataDir: s.dataDir, ClusterID: "0123456789abcdef", Cluster: s.cluster.Cluster,
		Write: func(_ context.Context, w io.Writer, _ string, opt server.BackupOptions) error {
			_, err := io.WriteString(w, "content")
			if s.failing.Load() && opt.All == s.all {
				return errors.New("disk is full")
			}
			return err
		},
	})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	s.stop = func() { cancel(); running.Wait() }
	synctest.Wait()
}

// after advances the clock and returns the names of the files.
func (s *scheduled) after(t *testing.T, d time.Duration) []string {
	t.Helper()
	servertest.Sleep(d)
	synctest.Wait()
	var names []string
	for _, f := range must(os.ReadDir(s.dir))(t) {
		names = append(names, f.Name())
	}
	return names
}

func auto(day string) string { return "cloister-200001" + day + "T000000Z-auto-01234567.tar.zst.age" }

func TestScheduleDeletesOnlyItsOldBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduled(t)
		others := []string{"cloister-19990101T000000Z-auto-ffffffff.tar.zst.age", "cloister-19990101T000000Z.tar.zst.age", "notes.txt"}
		for _, name := range others {
			writeFile(t, filepath.Join(s.dir, name), "other")
		}
		for range 10 { // restarts must neither skip nor repeat a backup
			s.restart(t)
			s.after(t, 10*time.Hour)
		}
		want := slices.Sorted(slices.Values(append(others, auto("03"), auto("04"), auto("05"))))
		if got := s.after(t, 0); !slices.Equal(got, want) {
			t.Errorf("files after 100 hours: %q, want %q", got, want)
		}
		if st := s.Status(); time.Since(st.At) != 4*time.Hour || !strings.HasSuffix(st.Location, auto("05")) {
			t.Errorf("status: %+v", st)
		}
		s.cluster.Cluster.Restoring.Store(true)
		if got := s.after(t, 48*time.Hour); len(got) != len(want)+2 {
			t.Errorf("files during a restore: %q, want none deleted", got)
		}
	})
}

// TestStatusHasAnotherServersBackup covers a new leader, and a restored server.
func TestStatusHasAnotherServersBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduled(t)
		writeFile(t, filepath.Join(s.dir, auto("01")), "content")
		s.after(t, time.Hour)
		s.restart(t)
		if st := s.Status(); time.Since(st.At) != time.Hour || !strings.HasSuffix(st.Location, auto("01")) {
			t.Errorf("status: %+v", st)
		}
	})
}

type sharedDocuments map[string][]byte

func (d sharedDocuments) Get(_ context.Context, name string) ([]byte, error) {
	if d[name] == nil {
		return nil, errdefs.ErrNotFound
	}
	return d[name], nil
}

func (d sharedDocuments) Put(_ context.Context, name string, content []byte) error {
	d[name] = content
	return nil
}

func TestLastBackupOfASingleServerIsShared(t *testing.T) {
	first, shared := newScheduled(t), sharedDocuments{}
	backup.NewService(t.Context(), backup.Config{DataDir: first.dataDir, Cluster: first.cluster.Cluster}).Record(t.Context(), "a file", nil)
	backup.NewService(t.Context(), backup.Config{DataDir: first.dataDir, Shared: shared})
	if st := backup.NewService(t.Context(), backup.Config{DataDir: t.TempDir(), Shared: shared}).Status(); st.Location != "a file" {
		t.Errorf("status on the next leader: %+v", st)
	}
}

func TestScheduleReportsAndRetriesFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduled(t)
		s.restart(t)
		s.failing.Store(true)
		if got := s.after(t, 10*24*time.Hour); !slices.Equal(got, []string{auto("01")}) || !strings.Contains(s.Status().Error, "disk is full") {
			t.Errorf("while backups fail: files %q, status %+v", got, s.Status())
		}
		s.failing.Store(false)
		if got := s.after(t, 5*time.Minute); len(got) != 2 || s.Status().Error != "" {
			t.Errorf("after the failures: files %q, status %+v", got, s.Status())
		}
		var events []string
		for _, e := range must(s.cluster.History.Query(t.Context(), cluster.EventQuery{Limit: 100}))(t) {
			if strings.HasPrefix(e.Type, "backup_") {
				events = append(events, e.Type)
			}
		}
		if want := []string{"backup_created", "backup_failed", "backup_created"}; !slices.Equal(events, want) {
			t.Errorf("events: %q, want %q", events, want)
		}
	})
}

func TestScheduleCreatesItsDirectoryOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduled(t)
		s.dir = filepath.Join(s.dir, "backups")
		s.restart(t)
		if got := s.after(t, time.Hour); len(got) != 1 || s.Status().Error != "" {
			t.Fatalf("first backup: files %q, status %+v", got, s.Status())
		}
		if err := os.RemoveAll(s.dir); err != nil { // as if its disk were unmounted
			t.Fatal(err)
		}
		s.restart(t)
		if _, err := os.Stat(s.dir); err == nil || !strings.Contains(s.Status().Error, "does not exist") {
			t.Errorf("without the directory: %v, status %+v", err, s.Status())
		}
	})
}

func TestLocations(t *testing.T) {
	backend := s3mem.New()
	if err := backend.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}
	service := httptest.NewServer(gofakes3.New(backend, gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	defer service.Close()
	name, ctx := backup.Name(time.Now()), t.Context()
	for _, text := range []string{t.TempDir() + "/new/", "s3://backups/a/b"} {
		l := must(backup.NewLocation(text, &config.Config{S3Endpoint: service.URL, S3AccessKey: "a", S3SecretKey: "b"}))(t)
		write := func(result error) func(io.Writer) error {
			return func(w io.Writer) error {
				_, _ = io.WriteString(w, "content")
				return result
			}
		}
		if err := l.Put(ctx, name, write(io.ErrUnexpectedEOF)); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%s: interrupted write: %v", text, err)
		}
		if _, err := l.Open(ctx, name); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("%s: open after an interrupted write: %v, want ErrNotFound", text, err)
		}
		if err := l.Put(ctx, name, write(nil)); err != nil {
			t.Fatal(err)
		}
		if err := l.Put(ctx, name, nil); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("%s: put over a backup: %v, want ErrConflict", text, err)
		}
		if all := must(l.List(ctx))(t); len(all) != 1 || all[0].Name != name || all[0].Bytes != 7 {
			t.Errorf("%s: list: %+v", text, all)
		}
	}
	dir := t.TempDir()
	if err := must(backup.NewLocation(dir+"/unmounted/backups", nil))(t).Put(ctx, name, nil); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("put below a missing directory: %v, want ErrNotExist", err)
	}
	for text, want := range map[string][2]string{
		dir: {dir, ""}, "new/": {"new/", ""}, "a.age": {".", "a.age"},
		"s3://my.bucket": {"s3://my.bucket", ""}, "s3://b/daily": {"s3://b/daily", ""}, "s3://b/daily/a.age": {"s3://b/daily/", "a.age"},
	} {
		if location, file := backup.Split(text); [2]string{location, file} != want {
			t.Errorf("Split(%q) = %q, %q; want %q", text, location, file, want)
		}
	}
}

func TestCheckPath(t *testing.T) {
	for text, want := range map[string]error{
		"/mnt/my backups/": nil, "s3://b/daily": nil,
		"/mnt/backups\r": errdefs.ErrInvalid, "s3://b/daily\n": errdefs.ErrInvalid, "S3://b/daily": errdefs.ErrInvalid, "https://b/daily": errdefs.ErrInvalid,
	} {
		if err := backup.CheckPath(text); !errors.Is(err, want) {
			t.Errorf("CheckPath(%q) = %v, want %v", text, err, want)
		}
	}
}

func TestScheduleFallsBackToTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScheduled(t)
		s.all = true
		s.restart(t)
		s.failing.Store(true)
		want := []string{backup.WholeName(auto("01")), auto("04"), auto("05"), auto("06")}
		if got := s.after(t, 121*time.Hour); !slices.Equal(got, want) || s.Status().Error == "" {
			t.Errorf("files %q, status %+v; want %q and an error", got, s.Status(), want)
		}
	})
}
