package vmm_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim/claimtest"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

func TestDiskWorkIsAdmitted(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	m := putGuest(t, ms, "one")
	if _, err := ms.Snapshot(t.Context(), m.ID, "early"); err != nil {
		t.Fatal(err)
	}
	held, next := h.allocatedResources(), m
	next.ID, next.Name = types.NewVMID(), "two"
	ctx, done := ms.WithClaim(t.Context(), m.Project)
	defer done()
	refused := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, claimtest.ErrRefused) {
			t.Errorf("%s: %v; want a refusal", what, err)
		}
	}
	h.space.Left.Store(4 << 10)
	_, err := ms.Import(ctx, &types.VMCopy{VM: next}, export(t, ms, m.ID, false))
	refused("copy", err)
	refused("export", ms.Flatten(t.Context(), m.ID, false, func(*os.File) error { return nil }))
	refused("image", ms.PutImage(ctx, "sha256:"+strings.Repeat("0", 64), bytes.NewReader(make([]byte, 1<<20))))
	next.ID = types.NewVMID()
	_, err = ms.Put(t.Context(), next, nil)
	refused("create", err)
	_, err = ms.Snapshot(t.Context(), m.ID, "late")
	refused("snapshot", err)
	if all, _ := ms.List(); len(all) != 1 || h.allocatedResources() != held {
		t.Errorf("after the refusals: %+v with %+v", all, h.allocatedResources())
	}
	_, err = ms.Rollback(t.Context(), m.ID, "early") // it takes no space
	if _, deleteErr := ms.DeleteSnapshot(t.Context(), m.ID, "early"); errors.Join(err, deleteErr) != nil {
		t.Error(err, deleteErr)
	}
}

// awaitAfter repeats an action, which a busy VM ignores, until the VM is in a state.
func awaitAfter(t *testing.T, ms *vmm.Manager, action func(), want types.VMState) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for retry.Wait(ctx, 20*time.Millisecond) {
		if all, _ := ms.List(); all[0].Status.State == want {
			return
		}
		action()
	}
	t.Fatalf("the VM is not %s", want)
}

func TestFrozenVMWaitsForSpace(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	m := putGuest(t, ms, "one")
	before := ms.DiskUsage()[0]
	do(t, ms, m.ID, types.VMStart, 0)
	expect(t, console(t, ms, m.ID), "start 1")
	if u := ms.DiskUsage()[0]; before.Guest != pressure.NoGuest || u.Guest != h.pid(m.ID) || u.Bytes <= before.Bytes {
		t.Errorf("usage: %+v, and %+v before the start", u, before)
	}
	awaitAfter(t, ms, func() { ms.Freeze(m.ID) }, types.VMPaused)
	for _, action := range []types.VMAction{types.VMResume, types.VMReset} {
		if _, err := ms.Command(t.Context(), m.ID, action, 0); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "low on disk space") {
			t.Errorf("%s: %v; want the reason", action, err)
		}
	}
	ms.Close()
	ms = h.open(t)
	awaitAfter(t, ms, ms.Thaw, types.VMRunning)
	line := console(t, ms, m.ID)
	if _, err := line.Write([]byte("w")); err != nil {
		t.Fatal(err)
	}
	expect(t, line, "w")

	awaitAfter(t, ms, func() { ms.Freeze(m.ID) }, types.VMPaused)
	there := newHost(t).open(t)
	putImage(t, there)
	if err := <-(route{from: ms, to: there}).move(t.Context(), m); err != nil {
		t.Fatalf("move a frozen VM: %v", err)
	}
	if got, err := there.Settle(t.Context(), m.ID); err != nil || got.Status.State != types.VMRunning {
		t.Errorf("after the move: %+v, %v", got.Status, err)
	}
}
