package datadir

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestLockNamesItsHolder(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	held, err := Acquire(t.Context(), dir, "v1")
	if err != nil {
		t.Fatal(err)
	}
	if err := held.SetNodeID("abc123"); err != nil {
		t.Fatal(err)
	}
	h, ok := HolderOf(dir)
	if !ok || h.PID != os.Getpid() || h.Version != "v1" || h.Node != "abc123" {
		t.Errorf("holder %+v, held %t; want this process", h, ok)
	}
	if _, err := Acquire(t.Context(), dir, "v2"); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "cloister down") {
		t.Errorf("second Acquire: %v; want a conflict with the remedy", err)
	}
	held.Release()
	if h, ok := HolderOf(dir); ok {
		t.Errorf("after release: held by %+v", h)
	}
	again, err := Acquire(t.Context(), dir, "v2")
	if err != nil {
		t.Fatal(err)
	}
	again.Release()
}

// TestLockOutlivesItsHolder makes a dead process's child hold the lock briefly, as when a daemon is killed while it starts a sandbox.
func TestLockOutlivesItsHolder(t *testing.T) {
	dir := t.TempDir()
	dead := exec.CommandContext(t.Context(), "true")
	if err := dead.Run(); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(LockPath(dir), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	l := &Lock{file: f, Holder: Holder{PID: dead.Process.Pid}}
	if err := l.write(); err != nil {
		t.Fatal(err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	timer := time.AfterFunc(50*time.Millisecond, l.Release)
	defer timer.Stop()
	held, err := Acquire(context.WithoutCancel(t.Context()), dir, "v1")
	if err != nil {
		t.Fatalf("Acquire while a dead holder's child releases the lock: %v", err)
	}
	held.Release()
}

// A forked child has a duplicate of each descriptor until it calls exec.
func TestReleaseDuringAFork(t *testing.T) {
	dir := t.TempDir()
	l, err := Acquire(t.Context(), dir, "test")
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := unix.FcntlInt(l.file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Close(inherited) }()
	l.Release()
	if _, held := HolderOf(dir); held {
		t.Error("the directory is still locked")
	}
}
