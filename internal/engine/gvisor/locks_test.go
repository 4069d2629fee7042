package gvisor

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// lockRig has two guests on a shared directory. The first holds a lock of each kind.
type lockRig struct {
	testEnv

	ws    wires
	e     *Engine
	first engine.Spec
	other wire
}

func lockKinds() []string { return []string{"flock", "posix", "ofd"} }

func newLockRig(t *testing.T) *lockRig {
	t.Helper()
	r, m := &lockRig{testEnv: newTestEnv(t), ws: wires{}}, engine.Mount{Dir: t.TempDir(), Path: "/data", Shared: true}
	r.e = r.open(t)
	r.first, r.other = mounted(t, r.testEnv, r.ws, r.e, m), r.ws[mounted(t, r.testEnv, r.ws, r.e, m).ID]
	wantLocks(t, "the first guest", r.ws[r.first.ID], "<nil>")
	return r
}

// wantLocks has a guest try all locks.
func wantLocks(t *testing.T, when string, guest wire, want string) {
	t.Helper()
	for _, kind := range lockKinds() {
		if got := guest.ask(t, "lock "+kind+" /data/"+kind); !strings.Contains(got, want) {
			t.Errorf("%s: %s lock: got %s, want %s", when, kind, got, want)
		}
	}
}

// save saves the first guest and stops it. With hold that is a pause; without, a fork whose original unlocks before the fork starts.
func (r *lockRig) save(t *testing.T, hold bool) {
	t.Helper()
	r.first.Checkpoint = t.TempDir()
	if _, err := r.e.Save(testContext(t), r.first.ID, engine.SaveSpec{Dir: r.first.Checkpoint, Kind: engine.SaveMemory, Hold: hold}); err != nil {
		t.Fatal(err)
	}
	if err := r.e.Stop(testContext(t), r.first.ID); err != nil {
		t.Fatal(err)
	}
}

func (r *lockRig) resume(t *testing.T) error {
	t.Helper()
	r.first.ID = types.NewSandboxID("testno")
	r.first = r.ws.attach(t, r.first)
	return r.e.Start(testContext(t), r.first)
}

func TestLocksStayHeldWhilePaused(t *testing.T) {
	r := newLockRig(t)
	r.save(t, true)
	wantLocks(t, "during the pause", r.other, "unavailable")
	r.other.ask(t, "put /data/unrelated x")
	r.e = r.open(t) // the daemon restarts

	file := filepath.Join(r.first.Mounts[0].Dir, "flock")
	if err := os.Rename(file, file+".away"); err != nil {
		t.Fatal(err)
	}
	if err := r.resume(t); !errors.Is(err, errdefs.ErrConflict) {
		t.Fatalf("resume without a file: got %v, want ErrConflict", err)
	}
	if err := os.Rename(file+".away", file); err != nil {
		t.Fatal(err)
	}
	wantLocks(t, "after a failed resume", r.other, "unavailable")
	if err := r.resume(t); err != nil {
		t.Fatal(err)
	}
	wantLocks(t, "after the resume", r.other, "unavailable")

	r.save(t, true)
	wantLocks(t, "during the second pause", r.other, "unavailable")
	if err := r.e.ReleaseLocks(testContext(t), r.first.Checkpoint); err != nil {
		t.Fatal(err)
	}
	wantLocks(t, "after the release", r.other, "<nil>")
}

// TestInterruptedLocks restores guests whose locks were free for some time, as after a reboot or in a fork.
func TestInterruptedLocks(t *testing.T) {
	r := newLockRig(t)
	r.save(t, false)
	if err := r.resume(t); err != nil {
		t.Fatalf("resume on an unchanged directory: %v", err)
	}
	wantLocks(t, "after the resume", r.other, "unavailable")
	r.save(t, false)
	r.other.ask(t, "put /data/guarded x")
	if err := r.resume(t); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "mounted at /data, was not locked all the time") {
		t.Errorf("resume on a changed directory: got %v, want ErrConflict with the reason", err)
	}
}

func TestDeletingCheckpointReleasesLocks(t *testing.T) {
	r := newLockRig(t)
	r.save(t, true)
	if err := os.RemoveAll(r.first.Checkpoint); err != nil {
		t.Fatal(err)
	}
	await(t, "a free lock", func() bool { return r.other.ask(t, "lock flock /data/flock") == "<nil>" })
}

// TestSaveWithVanishedFile pauses a guest with open files that were deleted and replaced from outside. It continues with the old ones.
func TestSaveWithVanishedFile(t *testing.T) {
	r := newLockRig(t)
	r.other.ask(t, "mkdir /data/dir")
	for _, name := range []string{"dir/gone", "posix", "flock"} {
		r.other.ask(t, "put /data/"+name+" old")
	}
	r.ws[r.first.ID].ask(t, "lock flock /data/dir/gone")
	r.other.ask(t, "rmall /data/dir")
	r.other.ask(t, "rm /data/flock")
	r.ws[r.first.ID].ask(t, "cat /data/flock") // the guest notices only this change before the save
	r.other.ask(t, "put /data/upload new")
	r.rename(t, "upload", "posix")
	for range 2 {
		r.save(t, true)
		if err := r.resume(t); err != nil {
			t.Fatal(err)
		}
	}
	for ask, want := range map[string]string{"locked": "old,old,,old", "cat /data/posix": "new", "ls /data": "ofd posix"} {
		if got := r.ws[r.first.ID].ask(t, ask); got != want {
			t.Errorf("%s: got %q, want %q", ask, got, want)
		}
	}

	r.ws[r.first.ID].ask(t, "grow-locked 1099511627776")
	_, err := r.e.Save(testContext(t), r.first.ID, engine.SaveSpec{Dir: t.TempDir(), Kind: engine.SaveMemory, Hold: true})
	if !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "close deleted files") {
		t.Errorf("with deleted files larger than the node's memory: got %v, want ErrUnavailable", err)
	}
}

// rename renames a file in the shared directory, as another sandbox would.
func (r *lockRig) rename(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(filepath.Join(r.first.Mounts[0].Dir, from), filepath.Join(r.first.Mounts[0].Dir, to)); err != nil {
		t.Fatal(err)
	}
}

// replace puts a new file in the place of one, which it keeps as NAME.old.
func (r *lockRig) replace(t *testing.T, name string) {
	t.Helper()
	r.rename(t, name, name+".old")
	r.other.ask(t, "put /data/"+name+" new")
}

// TestPauseWithReplacedFile checks that a guest never continues with a copy of a file that still has a name.
func TestPauseWithReplacedFile(t *testing.T) {
	r := newLockRig(t)
	r.replace(t, "posix")
	_, err := r.e.Save(testContext(t), r.first.ID, engine.SaveSpec{Dir: t.TempDir(), Kind: engine.SaveMemory, Hold: true})
	if !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), `has "posix" open`) {
		t.Errorf("got %v, want ErrConflict that names the file", err)
	}
	if got := r.ws[r.first.ID].ask(t, "cat /etc/keep"); got != "keep" {
		t.Errorf("after the failed save the guest returns %q", got)
	}
}

// TestPauseWithFileDeletedFromReadOnlyMount checks that the pause fails, because no resume could succeed.
func TestPauseWithFileDeletedFromReadOnlyMount(t *testing.T) {
	p, ws, file := newTestEnv(t), wires{}, filepath.Join(t.TempDir(), "x")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	e := p.open(t)
	s := mounted(t, p, ws, e, engine.Mount{Dir: filepath.Dir(file), Path: "/data", Shared: true, ReadOnly: true})
	ws[s.ID].ask(t, "open /data/x")
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if _, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Dir: t.TempDir(), Kind: engine.SaveMemory}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("got %v, want ErrConflict", err)
	}
}

// TestResumeWithReplacedFile checks that a guest never continues with another file in the place of one that it has open.
func TestResumeWithReplacedFile(t *testing.T) {
	r := newLockRig(t)
	r.ws[r.first.ID].ask(t, "put /data/closed text")
	r.save(t, true)
	r.replace(t, "closed")
	r.replace(t, "posix")
	if err := r.resume(t); !errors.Is(err, engine.ErrMountChanged) || !strings.Contains(err.Error(), `"/data/posix"`) {
		t.Fatalf("got %v, want ErrMountChanged that names the file", err)
	}
	r.rename(t, "posix.old", "posix")
	if err := r.resume(t); err != nil {
		t.Errorf("a resume after the file was put back: %v", err)
	}
}
