package vmm_test

import (
	"bytes"
	"context"
	"errors"
	"image/png"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

func TestVMLifecycle(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	tools, err := ms.Tools()
	if err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(tools.MachineType, "pc-q35-") || tools.Version == "" {
		t.Errorf("tools: %+v; want a versioned q35 machine type", tools)
	}
	m := putGuest(t, ms, "one")
	if got, want := h.allocatedResources(), (types.Resources{DiskBytes: m.DiskBytes}); got != want {
		t.Errorf("a stopped VM has %+v allocated; want %+v", got, want)
	}
	begin := time.Now()
	do(t, ms, m.ID, types.VMStart, 0)
	t.Logf("started in %v", time.Since(begin))
	await(t, ms, m.ID, types.VMRunning)
	if got := h.allocatedResources(); got != m.Size() {
		t.Errorf("a running VM has %+v allocated; want %+v", got, m.Size())
	}
	line := console(t, ms, m.ID)
	expect(t, line, "start 1")
	if _, err := line.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	expect(t, line, "hello")
	expect(t, console(t, ms, m.ID), "start 1") // a later client sees the scrollback
	for range 2 {
		picture, err := ms.Screenshot(t.Context(), m.ID)
		if err != nil {
			t.Fatal(err)
		}
		if shown, err := png.DecodeConfig(bytes.NewReader(picture)); err != nil || shown.Width < 320 {
			t.Errorf("screen: %+v, %v", shown, err)
		}
	}

	do(t, ms, m.ID, types.VMPause, 0)
	await(t, ms, m.ID, types.VMPaused)
	do(t, ms, m.ID, types.VMResume, 0)
	await(t, ms, m.ID, types.VMRunning)
	do(t, ms, m.ID, types.VMReset, 0)
	expect(t, line, "start 2")
	pid := h.pid(m.ID)
	do(t, ms, m.ID, types.VMRestart, testTimeout)
	awaitOther(t, h, ms, m.ID, pid)
	expect(t, console(t, ms, m.ID), "start 3") // on the same disk
	do(t, ms, m.ID, types.VMStop, testTimeout)
	if why := await(t, ms, m.ID, types.VMStopped); why != "it was turned off" {
		t.Errorf("stopped because %q", why)
	}
	if got := h.allocatedResources(); got != (types.Resources{DiskBytes: m.DiskBytes}) {
		t.Errorf("a stopped VM still has %+v allocated", got)
	}
	if err := ms.Delete(t.Context(), m.ID); err != nil {
		t.Fatal(err)
	}
	if got := h.allocatedResources(); got != (types.Resources{}) {
		t.Errorf("a removed VM has %+v allocated", got)
	}
	if all, _ := ms.List(); len(all) != 0 || ms.HasImage(m.Image) {
		t.Errorf("left: %+v, image %t; want nothing", all, ms.HasImage(m.Image))
	}
}

func TestVMSurvivesDaemonRestart(t *testing.T) {
	h := newHost(t)
	before := h.open(t)
	m := putGuest(t, before, "one")
	do(t, before, m.ID, types.VMStart, 0)
	expect(t, console(t, before, m.ID), "start 1")
	pid := h.pid(m.ID)
	before.Close()

	h.held = types.Resources{}
	after := h.open(t)
	await(t, after, m.ID, types.VMRunning)
	if got := h.allocatedResources(); got != m.Size() {
		t.Errorf("a recovered VM has %+v allocated; want %+v", got, m.Size())
	}
	if now := h.pid(m.ID); now != pid {
		t.Errorf("process %d; want %d as before", now, pid)
	}
	line := console(t, after, m.ID)
	if _, err := line.Write([]byte("again")); err != nil {
		t.Fatal(err)
	}
	expect(t, line, "again")

	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if why := await(t, after, m.ID, types.VMCrashed); !strings.Contains(why, "QEMU exited") {
		t.Errorf("crashed because %q", why)
	}
	do(t, after, m.ID, types.VMStart, 0)
	expect(t, console(t, after, m.ID), "start 2")
	after.Close()
	if err := unix.Kill(h.pid(m.ID), unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	last := h.open(t)
	if why := await(t, last, m.ID, types.VMCrashed); !strings.Contains(why, "daemon was not running") {
		t.Errorf("crashed because %q", why)
	}
}

func TestStopReasons(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	m := putGuest(t, ms, "one")
	do(t, ms, m.ID, types.VMStart, 0)
	line := console(t, ms, m.ID)
	expect(t, line, "start 1")
	if _, err := line.Write([]byte("q")); err != nil {
		t.Fatal(err)
	}
	if why := await(t, ms, m.ID, types.VMStopped); why != "the guest turned it off" {
		t.Errorf("stopped because %q", why)
	}
	do(t, ms, m.ID, types.VMStart, 0)
	do(t, ms, m.ID, types.VMStop, 0)
	if why := await(t, ms, m.ID, types.VMStopped); !strings.Contains(why, "by force, as requested") {
		t.Errorf("stopped because %q", why)
	}
}

func TestRejectsInvalidRequests(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	m := putGuest(t, ms, "one")
	if _, err := ms.Command(t.Context(), m.ID, types.VMPause, 0); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("pause of a stopped VM: %v", err)
	}
	if _, err := ms.Console(m.ID); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("console of a stopped VM: %v", err)
	}
	if _, err := ms.Command(t.Context(), types.NewVMID(), types.VMStart, 0); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("start of an unknown VM: %v", err)
	}
	big := m
	big.ID, big.DiskBytes = types.NewVMID(), 1<<50
	if _, err := ms.Put(t.Context(), big, nil); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("VM without capacity: %v", err)
	}
	lacks := m
	lacks.ID, lacks.Image = types.NewVMID(), "sha256:"+strings.Repeat("0", 64)
	if _, err := ms.Put(t.Context(), lacks, nil); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("VM without its image: %v", err)
	}
	if err := ms.PutImage(t.Context(), lacks.Image, strings.NewReader("another one")); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("image with a mismatched digest: %v", err)
	}
	if all, _ := ms.List(); len(all) != 1 {
		t.Errorf("VMs: %+v; want only the first", all)
	}
}

func TestSnapshotAndResize(t *testing.T) {
	h := newHost(t)
	ms := h.open(t)
	m := putGuest(t, ms, "one")
	starts := func(want string) {
		t.Helper()
		do(t, ms, m.ID, types.VMStart, 0)
		expect(t, console(t, ms, m.ID), want)
		if _, err := ms.Rollback(t.Context(), m.ID, "early"); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("rollback of a running VM: %v", err)
		}
		do(t, ms, m.ID, types.VMStop, testTimeout)
		await(t, ms, m.ID, types.VMStopped)
	}
	starts("start 1")
	if got, err := ms.Snapshot(t.Context(), m.ID, "early"); err != nil || len(got.Snapshots) != 1 {
		t.Fatalf("%+v, %v; want a snapshot", got.Snapshots, err)
	}
	starts("start 2")
	if _, err := ms.Rollback(t.Context(), m.ID, "early"); err != nil {
		t.Fatal(err)
	}
	starts("start 2") // again, because the disk was rolled back to after the first start
	if _, err := ms.Rollback(t.Context(), m.ID, "late"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("rollback to an unknown snapshot: %v", err)
	}
	m.DiskBytes, m.CPUs = 32<<20, 2
	if _, err := ms.Put(t.Context(), m, nil); err != nil {
		t.Fatal(err)
	}
	if got, want := h.allocatedResources(), (types.Resources{DiskBytes: 64 << 20}); got != want {
		t.Errorf("a disk of 32 MiB with a snapshot has %+v allocated; want %+v", got, want)
	}
	starts("start 3")
	if _, err := ms.Rollback(t.Context(), m.ID, "early"); err != nil {
		t.Fatal(err)
	}
	if got := h.diskBytes(t, m.ID); got != m.DiskBytes {
		t.Errorf("after the rollback, want a disk of %d bytes, got %d", m.DiskBytes, got)
	}
	starts("start 2")
	if _, err := ms.DeleteSnapshot(t.Context(), m.ID, "early"); err != nil {
		t.Fatal(err)
	}
	m.DiskBytes = 16 << 20
	if _, err := ms.Put(t.Context(), m, nil); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("a smaller disk: %v", err)
	}
	if err := ms.Delete(t.Context(), m.ID); err != nil || h.allocatedResources() != (types.Resources{}) {
		t.Errorf("after the delete: %v, allocated %+v", err, h.allocatedResources())
	}
}

// TestProbe runs the KVM test guest where it must succeed.
func TestProbe(t *testing.T) {
	ms := newHost(t).open(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if err := ms.Probe(ctx, vmm.AccelTCG); err != nil {
		t.Error(err)
	}
	if err := ms.Probe(ctx, "none"); err == nil {
		t.Error("Probe succeeded for an unknown accelerator")
	}
}
