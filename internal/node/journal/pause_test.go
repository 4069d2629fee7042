package journal

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// run admits a sandbox and takes it to running.
func run(t *testing.T, j *Journal) Record {
	t.Helper()
	r := j.newRecord()
	if _, _, err := j.Admit(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	return put(t, j, r.next(types.StateRunning))
}

func put(t *testing.T, j *Journal, r Record) Record {
	t.Helper()
	r, err := j.Put(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	verify(t, j)
	return r
}

func TestPausedSandboxAllocatesCheckpoint(t *testing.T) {
	ctx := t.Context()
	path := filepath.Join(t.TempDir(), "journal.db")
	opt := Options{Capacity: times(small(), 2), MaxSandboxes: 2}
	j := openAt(t, path, opt)
	r := run(t, j)
	run(t, j)
	r = r.next(types.StatePausing)
	r.Checkpoint = "pause-1"
	r = put(t, j, r)
	r = r.next(types.StatePaused)
	r.PausedBytes = 100 * mib
	r = put(t, j, r)
	want := small()
	want.DiskBytes += 100 * mib
	if l := j.Totals(); l.Allocated != (Amount{want, 1}) || l.Paused != 1 {
		t.Errorf("totals with a paused sandbox: %+v", l)
	}
	if _, err := j.Put(ctx, r.next(types.StateResuming)); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("resumed without admission: %v", err)
	}
	// The other sandbox's resources cannot be allocated twice.
	third := j.newRecord()
	third.Resources.DiskBytes -= 100 * mib
	if _, _, err := j.Admit(ctx, third); err != nil {
		t.Fatal(err)
	}
	if _, err := j.Readmit(ctx, r.next(types.StateResuming)); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("resumed without capacity: %v", err)
	}
	verify(t, j)
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	opt.Capacity = times(small(), 4)
	opt.MaxSandboxes = 3
	j = openAt(t, path, opt)
	if l := j.Totals(); l.Paused != 1 || l.Allocated.Sandboxes != 2 {
		t.Errorf("totals after a restart: %+v", l)
	}
	r, err := j.Readmit(ctx, r.next(types.StateResuming))
	if err != nil || r.State != types.StateResuming {
		t.Fatalf("resume: %v, %v", r.State, err)
	}
	verify(t, j)
	if _, err := j.Readmit(ctx, r); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("resumed twice: %v", err)
	}
	r = r.next(types.StateRunning)
	r.PausedBytes = 0
	put(t, j, r)
	if l := j.Totals(); l.Paused != 0 || l.Allocated.Sandboxes != 3 {
		t.Errorf("totals at the end: %+v", l)
	}
}

// A restart pauses its sandbox for a moment. Another interrupted sandbox, for which the node is too full, must not start in that moment.
func TestRestartKeepsItsRoom(t *testing.T) {
	j := open(t, times(small(), 1))
	pause := func(r Record) Record {
		r = put(t, j, r.next(types.StatePausing))
		return put(t, j, r.next(types.StatePaused))
	}
	waiting := pause(run(t, j))
	restarting := run(t, j)
	restarting.Interrupted, restarting.Cause = true, types.CauseRestart
	restarting = pause(restarting)
	waiting.Interrupted, waiting.Cause = true, types.CauseEvacuation
	waiting = put(t, j, waiting.next(types.StatePaused))
	verify(t, j)
	if _, err := j.Readmit(t.Context(), waiting.next(types.StateResuming)); !errors.Is(err, errdefs.ErrExhausted) {
		t.Fatalf("the resume of the other sandbox returned %v", err)
	}
	waiting.Cause = types.CauseRestart // a rollback's cause
	if _, err := j.Readmit(t.Context(), waiting.next(types.StateResuming)); !errors.Is(err, errdefs.ErrExhausted) {
		t.Fatalf("the rollback of the other sandbox returned %v", err)
	}
	if _, err := j.Readmit(t.Context(), restarting.next(types.StateResuming)); err != nil {
		t.Error(err)
	}
	verify(t, j)
}

// Stopping a paused sandbox allocates nothing more, even if others have taken the remaining capacity.
func TestPausedSandboxStopsOnFullNode(t *testing.T) {
	for _, end := range []types.SandboxState{types.StatePaused, types.StateMigrating} {
		j := openAt(t, filepath.Join(t.TempDir(), "journal.db"), Options{Capacity: small(), MaxSandboxes: 1})
		r := run(t, j)
		r = put(t, j, r.next(types.StatePausing))
		r = put(t, j, r.next(types.StatePaused))
		if end != r.State {
			r = put(t, j, r.next(end))
		}
		run(t, j)
		r = put(t, j, r.next(types.StateStopping))
		if l := j.Totals(); !l.Allocated.Resources.Fits(l.Capacity) || l.Allocated.Sandboxes != 1 {
			t.Errorf("%s, then stopping: %+v allocated of %+v", end, l.Allocated, l.Capacity)
		}
		put(t, j, r.next(types.StateStopping))
		put(t, j, r.next(types.StateDeleted))
		if l := j.Totals(); l.Allocated.Resources != small() || l.Paused != 0 {
			t.Errorf("%s, then deleted: %+v", end, l)
		}
	}
}

func TestRollback(t *testing.T) {
	ctx := t.Context()
	j := open(t, times(small(), 1))
	r := run(t, j)
	if _, err := j.Rollback(ctx, r); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("rollback of a running sandbox: %v", err)
	}
	r = put(t, j, r.next(types.StatePausing))
	r.Checkpoint = "other"
	r, err := j.Rollback(ctx, r)
	if err != nil || r.State != types.StateResuming || !r.RollingBack || r.Checkpoint != "other" {
		t.Fatalf("rollback: %+v, %v", r, err)
	}
	verify(t, j)
	put(t, j, r.next(types.StateRunning))
}

func TestReleaseImage(t *testing.T) {
	ctx := t.Context()
	j := open(t, small())
	release := func(template types.TemplateID, want bool) {
		t.Helper()
		if got, err := j.ReleaseImage(ctx, template, "sha256:1"); err != nil || got != want {
			t.Errorf("release by %s: %v, %v; want %v", template, got, err, want)
		}
	}
	for _, template := range []types.TemplateID{"a", "b", "a"} {
		if err := j.PutImage(ctx, Image{Digest: "sha256:1", TemplateID: template}); err != nil {
			t.Fatal(err)
		}
	}
	release("a", false)
	release("unknown", false)
	release("b", true)
	if ims, err := j.Images(ctx); err != nil || len(ims) != 1 || !ims[0].Removed {
		t.Errorf("images: %+v, %v", ims, err)
	}
	if err := j.PutImage(ctx, Image{Digest: "sha256:1", TemplateID: "c"}); err != nil {
		t.Fatal(err)
	}
	if ims, err := j.Images(ctx); err != nil || len(ims) != 1 || ims[0].Removed {
		t.Errorf("images after another build: %+v, %v", ims, err)
	}
}

// TestReleaseImageWithLegacyRecord checks that an image record without reference counts is not treated as unused.
func TestReleaseImageWithLegacyRecord(t *testing.T) {
	ctx := context.Background()
	j := open(t, small())
	if _, err := j.conn.ExecContext(ctx, `INSERT INTO images VALUES ('sha256:1', '{"digest":"sha256:1","template_id":"a"}')`); err != nil {
		t.Fatal(err)
	}
	if got, err := j.ReleaseImage(ctx, "b", "sha256:1"); err != nil || got {
		t.Errorf("release by another template: %v, %v", got, err)
	}
	if got, err := j.ReleaseImage(ctx, "a", "sha256:1"); err != nil || !got {
		t.Errorf("release by the template: %v, %v", got, err)
	}
}
