package agent

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func (n *node) shutDown(deadline time.Duration) {
	ctx, cancel := context.WithTimeout(n.m.t.Context(), deadline)
	defer cancel()
	n.SaveForShutdown(ctx, true)
}

// slowMemory creates sandboxes whose memory takes 20 s to save, and whose files take 1 s. There are four save slots.
func (n *node) slowMemory(count int) (ids []types.SandboxID) {
	for range count {
		ids = append(ids, n.create())
		n.m.put(ids[len(ids)-1], "memory", "files")
	}
	n.m.host.OnSave(func(_ types.SandboxID, spec engine.SaveSpec) error {
		<-time.After(map[engine.SaveKind]time.Duration{engine.SaveMemory: 20 * time.Second, engine.SaveFiles: time.Second}[spec.Kind])
		return nil
	})
	return ids
}

func TestShutdownSavesFilesFirst(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	bubble(t, func(m *testHost) {
		n := m.boot()
		ids := n.slowMemory(12)
		n.shutDown(30 * time.Second)
		m.opt.Capacity.DiskBytes = 0 // the saves have reached into the reserve
		n = n.cutPower()
		got := map[string]int{}
		for _, id := range ids {
			_, err := n.resumeIt(id, asServer)
			m.check(err)
			got[fmt.Sprint(m.guestContents(id), " ", strings.Contains(n.sandbox(id).Loss.Message, "too little time"))]++
		}
		if got["memory/files false"] != 4 || got["/files true"] != 8 {
			m.t.Errorf("contents and losses after the reboot: %v", got)
		}
	})
}

func TestShutdownWaitsForNoBuildOrLock(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	bubble(t, func(m *testHost) {
		s, over := newFakeBuildGuest(m), make(chan struct{})
		defer close(over)
		s.do = func(buildCommand) result { return result{wait: over} }
		n := m.boot()
		build, free := n.startTestBuild(withSteps("b-1")), n.create()
		m.check(m.host.SetUsage(free, engine.Stats{MemoryBytes: 1 << 30}))
		for range 8 {
			in, _ := n.get(n.create())
			m.check(in.lock(m.t.Context(), opUpdate))
			defer n.release(in)
		}
		synctest.Wait()
		n.shutDown(30 * time.Second)
		if b := n.getBuild(build, 0, 0); !strings.Contains(b.GetError(), "shutting down") {
			m.t.Errorf("the build is %v: %s", b.GetState(), b.GetError())
		}
		if got := n.state(free); got != "paused: its host was shut down" {
			m.t.Errorf("the sandbox is %s", got)
		}
	})
}

func TestCanceledEvacuationLosesNoMemory(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	bubble(t, func(m *testHost) {
		n := m.boot()
		ids := n.slowMemory(6)
		go func() {
			_, _ = n.Evacuate(m.t.Context(), &agentv1.EvacuateRequest{Deadline: durationpb.New(time.Minute)})
		}()
		advanceClock(5 * time.Second)
		_, err := n.Evacuate(m.t.Context(), &agentv1.EvacuateRequest{Cancel: true})
		m.check(err)
		for _, id := range ids {
			if got := n.state(id); got != "running" || m.host.Frozen(id) {
				m.t.Errorf("a sandbox is %s, frozen: %t", got, m.host.Frozen(id))
			}
		}
		n.verify()
	})
}

// TestShutdownCutShort ends the process between the two passes, as a kubelet or a cloud provider can.
func TestShutdownCutShort(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create()
		m.put(id, "memory", "files")
		m.host.OnSave(func(_ types.SandboxID, spec engine.SaveSpec) error {
			if spec.Kind == engine.SaveMemory {
				n.down()
				runtime.Goexit()
			}
			return nil
		})
		left := time.Until(n.sandbox(id).EndAt)
		n.shutDown(time.Minute)
		advanceClock(time.Hour)
		n = n.cutPower()
		_, err := n.resumeIt(id, asServer)
		m.check(err)
		if got, b := m.guestContents(id), n.sandbox(id); got != "/files" || time.Until(b.EndAt) != left || b.Loss.Cause != types.CauseShutdown {
			m.t.Errorf("contents %q of %+v", got, b)
		}
	})
}
