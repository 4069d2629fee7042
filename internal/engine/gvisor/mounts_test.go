package gvisor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fstest"
)

// mounted starts a guest that serves commands and mounts host directories.
func mounted(t *testing.T, p testEnv, ws wires, e engine.Engine, list ...engine.Mount) engine.Spec {
	t.Helper()
	s := ws.attach(t, p.spec(t, "serve", fmt.Sprintf(":%d", guestPort)))
	s.Mounts = list
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	return s
}

// TestMountIsLikeADisk runs the checks of package fstest in a guest, on its own disk and on mounts.
func TestMountIsLikeADisk(t *testing.T) {
	p, ws := newTestEnv(t), wires{}
	s := mounted(t, p, ws, p.open(t), engine.Mount{Dir: t.TempDir(), Path: "/one"}, engine.Mount{Dir: t.TempDir(), Path: "/many", Shared: true})
	for _, dir := range []string{"/tmp", "/one", "/many"} {
		if got := ws[s.ID].ask(t, "fstest "+dir); got != "<nil>" {
			t.Errorf("%s: %s", dir, got)
		}
	}
	ws[s.ID].ask(t, "sparse 1073741824 /one/hole")
	var st unix.Stat_t
	if err := unix.Stat(filepath.Join(s.Mounts[0].Dir, "hole"), &st); err != nil || st.Size != 1<<30 || st.Blocks*blockSize > 1<<20 {
		t.Errorf("a file with a hole of 1 GiB: %v, %d bytes that take %d", err, st.Size, st.Blocks*blockSize)
	}
}

// TestLocksBetweenGuests has two guests count and write in one directory at the same time.
func TestLocksBetweenGuests(t *testing.T) {
	const rounds = 200
	p, ws, dir := newTestEnv(t), wires{}, t.TempDir()
	e := p.open(t)
	var ids []types.SandboxID
	for range 2 {
		ids = append(ids, mounted(t, p, ws, e, engine.Mount{Dir: dir, Path: "/data", Shared: true}).ID)
	}
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() {
			if got := ws[id].ask(t, fmt.Sprint("contend /data ", rounds)); got != "<nil>" {
				t.Errorf("guest %s: %s", id, got)
			}
		})
	}
	wg.Wait()
	if err := fstest.Contended(dir, 2*rounds); err != nil {
		t.Error(err)
	}
}

// TestRegionsBetweenGuests locks single bytes as SQLite does in WAL mode, where each opener first checks for other openers.
func TestRegionsBetweenGuests(t *testing.T) {
	p, ws, m := newTestEnv(t), wires{}, engine.Mount{Dir: t.TempDir(), Path: "/data", Shared: true}
	e := p.open(t)
	one, two := ws[mounted(t, p, ws, e, m).ID], ws[mounted(t, p, ws, e, m).ID]
	const busy = "resource temporarily unavailable"
	for _, step := range []struct {
		guest    wire
		do, want string
	}{
		{one, "get write 128", "free"},
		{one, "set write 128", "write"},
		{two, "get write 128", "write"},
		{two, "get read 128", "write"},
		{one, "set read 128", "read"},
		{two, "get write 128", "read"},
		{two, "get read 128", "free"},
		{two, "set write 128", busy},
		{two, "set read 128", "read"},
		{one, "get write 128", "read"},
		{one, "set write 120", "write"},
		{one, "set read 124", "read"},
		{two, "set write 120", busy},
		{two, "set write 121", "write"},
		{two, "set read 124", "read"},
		{one, "set write 124", busy},
		{two, "set free 124", "free"},
		{one, "set write 124", "write"},
		{one, "set free 120", "free"},
		{two, "set write 120", "write"},
		{one, "get write 121", "write"},
		{one, "get write 122", "free"},
	} {
		if got := step.guest.ask(t, "region /data/shm "+step.do); got != step.want {
			t.Errorf("%s: got %s, want %s", step.do, got, step.want)
		}
	}
}

// TestLocksOverPause checks that a resumed guest has its locks, and that it does not resume without them.
func TestLocksOverPause(t *testing.T) {
	p, ws, m := newTestEnv(t), wires{}, engine.Mount{Dir: t.TempDir(), Path: "/data", Shared: true}
	e := p.open(t)
	other := mounted(t, p, ws, e, m)
	for _, kind := range []string{"flock", "posix"} {
		s := mounted(t, p, ws, e, m)
		file := "/data/" + kind
		lock := "lock " + kind + " " + file
		if got := ws[s.ID].ask(t, lock); got != "<nil>" {
			t.Fatalf("%s: %s", lock, got)
		}
		if got := ws[other.ID].ask(t, lock); !strings.Contains(got, "unavailable") {
			t.Errorf("%s in another guest: %s; want a lock conflict", lock, got)
		}
		checkpoint := t.TempDir()
		if _, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Dir: checkpoint, Kind: engine.SaveMemory, Hold: true}); err != nil {
			t.Fatal(err)
		}
		if err := e.Stop(testContext(t), s.ID); err != nil {
			t.Fatal(err)
		}
		resumed := s
		resumed.ID, resumed.Checkpoint = types.NewSandboxID("testno"), checkpoint
		resumed = ws.attach(t, resumed)
		if err := e.Start(testContext(t), resumed); err != nil {
			t.Fatalf("resume: %v", err)
		}
		if got := ws[other.ID].ask(t, lock); !strings.Contains(got, "unavailable") {
			t.Errorf("%s in another guest after the resume: %s; want a lock conflict", lock, got)
		}
		if err := e.Stop(testContext(t), resumed.ID); err != nil {
			t.Fatal(err)
		}
		if got := ws[other.ID].ask(t, lock); got != "<nil>" {
			t.Errorf("%s in another guest after the first stopped: %s", lock, got)
		}
		resumed.ID = types.NewSandboxID("testno")
		err := e.Start(testContext(t), ws.attach(t, resumed))
		if err == nil || !strings.Contains(err.Error(), "/"+kind+", which the guest had locked") {
			t.Errorf("resume without the lock: got %v; want an error that names the file", err)
		}
	}
}

// TestMountChangedWhilePaused takes away a file that a paused guest has open, and puts it back.
func TestMountChangedWhilePaused(t *testing.T) {
	p, ws, dir := newTestEnv(t), wires{}, t.TempDir()
	e := p.open(t)
	s := mounted(t, p, ws, e, engine.Mount{Dir: dir, Path: "/data"})
	ws[s.ID].ask(t, "lock flock /data/x") // keeps it open
	checkpoint := t.TempDir()
	if _, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Dir: checkpoint, Kind: engine.SaveMemory, Hold: true}); err != nil {
		t.Fatal(err)
	}
	if err := e.Stop(testContext(t), s.ID); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "x")
	if err := os.Rename(file, file+".away"); err != nil {
		t.Fatal(err)
	}
	s.ID, s.Checkpoint = types.NewSandboxID("testno"), checkpoint
	s = ws.attach(t, s)
	err := e.Start(testContext(t), s)
	if !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), `"/data/x"`) {
		t.Errorf("resume without the file: got %v; want ErrConflict that names it", err)
	}
	if err := os.Mkdir(file, 0o755); err != nil {
		t.Fatal(err)
	}
	s.ID = types.NewSandboxID("testno")
	if err := e.Start(testContext(t), ws.attach(t, s)); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), `"/data/x"`) {
		t.Errorf("resume with a directory in its place: got %v; want ErrConflict that names it", err)
	}
	s.ID = types.NewSandboxID("testno")
	s = ws.attach(t, s)
	if err := errors.Join(os.Remove(file), os.Rename(file+".away", file)); err != nil {
		t.Fatal(err)
	}
	s.Mounts = []engine.Mount{{Dir: dir, Path: "/data", Shared: true}} // from now on
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatalf("resume with the file: %v", err)
	}
	other := mounted(t, p, ws, e, s.Mounts...)
	if got := ws[other.ID].ask(t, "lock flock /data/x"); !strings.Contains(got, "unavailable") {
		t.Errorf("lock of a file that a guest had locked before its directory was shared: %s", got)
	}
}

// TestMountOutlivesDaemon kills the process that started a guest, and then the guest's mount server. A resume repairs the mount.
func TestMountOutlivesDaemon(t *testing.T) {
	p, ws, dir := newTestEnv(t), wires{}, t.TempDir()
	s := ws.attach(t, p.spec(t, "serve", fmt.Sprintf(":%d", guestPort)))
	s.Mounts = []engine.Mount{{Dir: dir, Path: "/data"}}
	startInHelper(t, p, s, 0)
	w := ws[s.ID]
	if got := w.ask(t, "put /data/x hello"); got != "<nil>" {
		t.Errorf("write once the daemon is gone: %s", got)
	}
	e := p.open(t)
	var servers []int
	await(t, "the file server to join the guest's cgroup", func() bool {
		servers = slices.DeleteFunc(e.cgroups.PIDs(s.ID), func(pid int) bool {
			raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
			return err != nil || string(raw) != "cloister-mounts\n"
		})
		return len(servers) > 0
	})
	if len(servers) != 1 {
		t.Errorf("%d servers in the guest's cgroup; want one", len(servers))
	}
	for _, pid := range servers {
		if err := unix.Kill(pid, unix.SIGKILL); err != nil {
			t.Error(err)
		}
	}
	if got := w.ask(t, "put /data/y hello"); got == "<nil>" {
		t.Error("a write succeeded without a mount server")
	}
	s.Checkpoint = t.TempDir()
	if _, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Dir: s.Checkpoint, Kind: engine.SaveMemory}); err != nil {
		t.Fatal(err)
	}
	if err := e.Stop(testContext(t), s.ID); err != nil {
		t.Fatal(err)
	}
	s.ID = types.NewSandboxID("testno")
	s = ws.attach(t, s)
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatalf("resume: %v", err)
	}
	if got := ws[s.ID].ask(t, "cat /data/x"); got != "hello" {
		t.Errorf("read after the resume: %s", got)
	}
	if err := e.Stop(testContext(t), s.ID); err != nil {
		t.Error(err)
	}
	if left := p.leakedResources(t); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestMountForUser gives a mount in a home, and the directories above it, to a user.
func TestMountForUser(t *testing.T) {
	p, ws, m := newTestEnv(t), wires{}, engine.Mount{Dir: t.TempDir(), Path: "/srv/work/deep/repo"}
	e := p.open(t)
	id := mounted(t, p, ws, e, m, engine.Mount{Dir: t.TempDir(), Path: "/mnt/out/side"}).ID
	ws[id].ask(t, "put /etc/passwd app:x:1234:77::/srv:/bin/sh")
	ws[id].ask(t, "chown 1234 77 /srv")
	if got, err := e.PrepareHome(testContext(t), id, "unknown", nil); err != nil || got != (engine.Owner{}) {
		t.Errorf("an unknown user: %v, %v; want root", got, err)
	}
	user, err := e.PrepareHome(testContext(t), id, "app", []string{m.Path, "/mnt/out/side"})
	if err != nil || user != (engine.Owner{UID: 1234, GID: 77}) {
		t.Fatalf("got %v, %v", user, err)
	}
	if err := e.ChownMount(testContext(t), id, m.Path, user); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{"/srv/work": "1234:77", "/srv/work/deep": "1234:77", m.Path: "1234:77", "/mnt/out": "0:0", "/srv/d": "0:0"} {
		if got := ws[id].ask(t, "owner "+path); got != want {
			t.Errorf("%s belongs to %s, want %s", path, got, want)
		}
	}
}

func TestMountOnFile(t *testing.T) {
	p, ws := newTestEnv(t), wires{}
	e := p.open(t)
	running := mounted(t, p, ws, e).ID
	for _, path := range []string{"/etc/keep", "/etc/keep/below"} {
		s := p.spec(t, "sleep")
		s.Mounts = []engine.Mount{{Dir: t.TempDir(), Path: path}}
		for op, err := range map[string]error{"start": e.Start(testContext(t), s), "mount": e.Mount(testContext(t), running, s.Mounts[0])} {
			if bad, ok := errors.AsType[*engine.MountPointError](err); !ok || bad.Path != path || !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("%s at %s: got %v, want a MountPointError", op, path, err)
			}
		}
	}
}
