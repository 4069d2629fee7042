package gvisor

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
)

// sentryPaths has the sentry of each version.
type sentryPaths map[string]string

func (s sentryPaths) Path(version string) (string, error) {
	if path, ok := s[version]; ok {
		return path, nil
	}
	return "", errdefs.ErrNotFound
}

// stampVersion makes a checkpoint name another gVisor version.
func stampVersion(t *testing.T, dir, version string) {
	t.Helper()
	path := filepath.Join(dir, manifestFile)
	raw, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, bytes.Replace(raw, []byte(moduleVersion()), []byte(version), 1), fileMode)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// copyOfSentry returns the tests' sentry as a file of its own.
func copyOfSentry(t *testing.T, p testEnv) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "sentry")
	program, err := os.ReadFile(cmp.Or(p.config(t).ExePath, "/proc/self/exe"))
	if err != nil {
		t.Fatal(err)
	}
	syscall.ForkLock.RLock() // a child that inherited the open file would keep it from being executed
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, program, 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestOlderVersion uses the same sentry under another version. TestGVisorUpdate in test/hosts has two real ones.
func TestOlderVersion(t *testing.T) {
	const older = "v0.0.0-20200101000000-000000000000"
	r, ctx := newLockRig(t), testContext(t)
	program := copyOfSentry(t, r.testEnv)
	r.ws[r.first.ID].ask(t, "keep memory")
	r.ws[r.first.ID].ask(t, "put /srv/own mine")
	r.save(t, true)
	stampVersion(t, r.first.Checkpoint, older)
	if err := r.resume(t); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Fatalf("without the sentry: got %v, want ErrUnsupported", err)
	}
	want := func(when, version, memory string) {
		t.Helper()
		g, err := r.e.guests.Find(r.first.ID)
		if err != nil {
			t.Fatal(err)
		}
		exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", g.proc.PID))
		if got := r.e.GuestVersion(r.first.ID); got != version || (exe == program) != (version == older) {
			t.Errorf("%s: version %s in %s, want %s", when, got, exe, version)
		}
		if kept, own := r.ws[r.first.ID].ask(t, "kept"), r.ws[r.first.ID].ask(t, "cat /srv/own"); kept != memory || own != "mine" {
			t.Errorf("%s: memory %q and file %q", when, kept, own)
		}
	}
	r.e.cfg.Sentries = sentryPaths{older: program}
	if err := errors.Join(r.e.Prestart(ctx, r.first.Limits.MilliCPU), r.resume(t)); err != nil {
		t.Fatal(err)
	}
	want("resumed", older, "memory")
	wantLocks(t, "resumed", r.other, "unavailable")

	r.e = r.open(t) // the daemon restarts
	r.e.cfg.Sentries = sentryPaths{older: program}
	r.save(t, true)
	if got, err := r.e.CheckpointVersion(r.first.Checkpoint); err != nil || got != older {
		t.Errorf("its next checkpoint needs %q, %v", got, err)
	}
	files := t.TempDir()
	if _, err := r.e.ExtractFiles(ctx, r.first, files); err != nil {
		t.Fatal(err)
	}
	r.first.Checkpoint, r.e.cfg.Sentries = files, nil
	if err := r.resume(t); err != nil {
		t.Fatal(err)
	}
	want("booted from its files", moduleVersion(), "")
}

func TestStreamOfAnotherVersionIsRejected(t *testing.T) {
	raw, err := json.Marshal(manifest{
		Format: manifestFormat, Engine: engineName, Version: "v1", Arch: runtime.GOARCH, Kind: engine.SaveMemory,
		Files: map[string]savedFile{"checkpoint.img": {}, "pages.img": {}, "pages_meta.img": {}},
	})
	if err != nil {
		t.Fatal(err)
	}
	in := &streamReceiver{from: bytes.NewReader(append(binary.BigEndian.AppendUint32(nil, uint32(len(raw))), raw...))}
	if err := in.receiveHead(&engine.Spec{}, "v2", false); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
}
