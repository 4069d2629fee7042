package restore_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// workshop creates a workshop that is deleted after a minute, and returns a function that joins it.
func (f *fixture) workshop() (id string, join func() types.SandboxID) {
	made, err := f.Workshops.Create(f.t.Context(), &workshop.Request{Name: "class", Places: 5, Deadline: time.Now().Add(time.Minute), Grace: time.Second})
	f.check(err)
	return made.ID, func() types.SandboxID {
		seat, _, err := f.Workshops.Join(f.t.Context(), made.ID, made.Link, "")
		f.check(err)
		return types.SandboxID(seat.Participant.Machine)
	}
}

// backUpWorkshop returns a function that restores the workshop's current record.
func (f *fixture) backUpWorkshop(id string) func() {
	old, err := f.Workshops.Get(f.t.Context(), id)
	f.check(err)
	return func() {
		_, err := f.Records.UpdateWorkshop(f.t.Context(), old, func(w *types.Workshop) error { *w = old; return nil })
		f.check(err)
		f.restore(f.a)
	}
}

func TestExtendedWorkshopSurvives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ctx := newFixture(t), t.Context()
		id, join := f.workshop()
		older, restore := join(), f.backUpWorkshop(id)
		_, err := f.Workshops.Extend(ctx, id, time.Now().Add(time.Hour))
		f.check(err)
		newer := join()
		f.wait(70*time.Second, f.a)
		restore()
		wantRunning := func() {
			t.Helper()
			f.wait(time.Minute, f.a)
			for _, box := range []types.SandboxID{older, newer} {
				if state := servertest.StateOf(t, f.Cluster, box); state != types.StateRunning {
					t.Fatalf("sandbox %s is %s", box, state)
				}
			}
		}
		wantRunning()
		f.wantDifferences("workshop default/class", "seat "+string(newer))
		if err := f.Restore.Finish(ctx, false); !errors.Is(err, errdefs.ErrConflict) {
			t.Fatalf("finish before the extension: %v", err)
		}
		_, err = f.Workshops.Extend(ctx, id, time.Now().Add(time.Hour))
		f.check(errors.Join(err, f.Restore.Finish(ctx, false)))
		wantRunning()
	})
}

func TestReusedSeatNumberGetsNewSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		id, join := f.workshop()
		restore := f.backUpWorkshop(id)
		first := join()
		restore()
		f.check(f.Restore.Finish(t.Context(), false))
		if join() == first {
			t.Error("a new visitor received the sandbox of an earlier one")
		}
	})
}
