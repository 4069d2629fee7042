package agent

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
)

// TestShutdownLeavesNoGuest covers running, resident and warm guests, and those whose memory or files cannot be saved.
func TestShutdownLeavesNoGuest(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax, m.cfg.MaxResident = 2, 2, 2
		n := m.boot()
		runs, paused, filesOnly, unsaved := n.create(), n.create(), n.create(), n.create()
		m.put(runs, "memory", "files")
		m.check(n.pauseIt(paused, kindMemory))
		m.host.OnSave(func(id types.SandboxID, spec engine.SaveSpec) error {
			if id == unsaved || id == filesOnly && spec.Kind == engine.SaveMemory {
				return errors.New("no luck")
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		n.SaveForShutdown(ctx, true)
		advanceClock(time.Second)
		if left := m.guests(); len(left) > 0 {
			t.Errorf("guests after the shutdown: %v", left)
		}
		n = n.cutPower()
		for id, want := range map[types.SandboxID]string{
			runs: "paused: its host was shut down", paused: "paused", filesOnly: "paused: its host was shut down; only its files were saved",
			unsaved: "lost: its host was shut down before the sandbox could be saved",
		} {
			if got, b := n.state(id), n.sandbox(id); !strings.HasPrefix(got, want) || b.Interrupted != (id == runs || id == filesOnly) {
				t.Errorf("got %q, interrupted: %t; want %q", got, b.Interrupted, want)
			}
		}
		_, err := n.resumeIt(runs, asServer)
		m.check(err)
		if got := m.guestContents(runs); got != "memory/files" {
			t.Errorf("contents %q after the reboot", got)
		}
	})
}

func TestEvacuateWaitsForCopies(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		stored, slow := n.create(), n.create()
		evacuate := func() *agentv1.EvacuateResponse {
			resp, err := n.Evacuate(t.Context(), &agentv1.EvacuateRequest{Deadline: durationpb.New(time.Minute)})
			m.check(err)
			return resp
		}
		m.server.evacuation.Store(&nodev1.EvacuationProgress{Stored: []string{string(stored)}})
		resp := evacuate()
		if left := resp.GetRemaining(); !slices.Equal(resp.GetSandboxIds(), []string{string(stored)}) || len(left) != 1 || left[0].GetId() != string(slow) {
			t.Errorf("at the deadline: %v", resp)
		}
		if _, err := n.Create(t.Context(), request()); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("create on an evacuated node: %v", err)
		}
		if _, err := n.resumeIt(slow); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("resume on an evacuated node: %v", err)
		}
		if phase := n.Load().GetEvacuation(); phase != agentv1.Evacuation_EVACUATION_LEAVING {
			t.Errorf("an incomplete evacuation is reported as %v", phase)
		}

		time.AfterFunc(5*time.Second, func() {
			m.server.evacuation.Store(&nodev1.EvacuationProgress{Stored: []string{string(stored), string(slow)}})
		})
		if resp := evacuate(); len(resp.GetRemaining()) > 0 || n.Load().GetEvacuation() != agentv1.Evacuation_EVACUATION_COMPLETE {
			t.Errorf("once both are stored: %v", resp)
		}
		_, err := n.Evacuate(t.Context(), &agentv1.EvacuateRequest{Cancel: true})
		m.check(err)
		_, err = n.resumeIt(slow, asServer)
		m.check(err)
		n.verify()
	})
}
