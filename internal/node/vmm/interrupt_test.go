package vmm_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestInterrupt shuts down the VMs as a host's shutdown does. The next process starts those that were running, unless a user has stopped them.
func TestInterrupt(t *testing.T) {
	h := newHost(t)
	before := h.open(t)
	runs, stopped, off := putGuest(t, before, "runs"), putGuest(t, before, "stopped"), putGuest(t, before, "off")
	for _, id := range []types.VMID{runs.ID, stopped.ID} {
		do(t, before, id, types.VMStart, 0)
		expect(t, console(t, before, id), "start 1")
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if got := before.Interrupt(ctx); len(got) != 2 {
		t.Fatalf("shut down %v; want the two running VMs", got)
	}
	if why := await(t, before, runs.ID, types.VMStopped); !strings.HasPrefix(why, "its host is shutting down") || strings.Contains(why, "force") {
		t.Errorf("stopped because %q", why)
	}
	if _, err := before.Command(t.Context(), off.ID, types.VMStart, 0); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("start during the shutdown: %v", err)
	}
	do(t, before, stopped.ID, types.VMStop, 0)
	all, _ := before.List()
	for _, m := range all {
		if s := m.Status; s.Interrupted != (m.ID == runs.ID) || (s.Cause == types.CauseShutdown) != (m.ID != off.ID) {
			t.Errorf("VM %s: cause %q, interrupted %t", m.Name, s.Cause, s.Interrupted)
		}
	}
	before.Close()

	after := h.open(t)
	await(t, after, runs.ID, types.VMRunning)
	expect(t, console(t, after, runs.ID), "start 2")
	await(t, after, stopped.ID, types.VMStopped)
	await(t, after, off.ID, types.VMStopped)
}
