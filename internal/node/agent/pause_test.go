package agent

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

const (
	kindMemory = agentv1.CheckpointKind_CHECKPOINT_KIND_MEMORY
	kindFiles  = agentv1.CheckpointKind_CHECKPOINT_KIND_FILES
)

// pauseIt, resumeIt, save and rewind call Pause, Resume, Snapshot and Rollback.
func (n *node) pauseIt(id types.SandboxID, kind agentv1.CheckpointKind) error {
	_, err := n.Pause(n.m.t.Context(), &agentv1.PauseRequest{Id: string(id), Kind: kind})
	return err
}

func (n *node) save(id types.SandboxID, checkpoint string, kind agentv1.CheckpointKind) (*agentv1.Checkpoint, error) {
	resp, err := n.Snapshot(n.m.t.Context(), &agentv1.SnapshotRequest{Id: string(id), CheckpointId: checkpoint, Kind: kind})
	return resp.GetCheckpoint(), err
}

func (n *node) rewind(id types.SandboxID, checkpoint string) error {
	_, err := n.Rollback(n.m.t.Context(), &agentv1.RollbackRequest{Id: string(id), CheckpointId: checkpoint})
	return err
}

// put sets a guest's contents, and holds returns them.
func (m *testHost) put(id types.SandboxID, memory, files string) {
	m.t.Helper()
	if err := m.host.SetContents(id, fake.Contents{Memory: memory, Files: files}); err != nil {
		m.t.Fatal(err)
	}
}

func (m *testHost) guestContents(id types.SandboxID) string {
	c, ok := m.host.Contents(id)
	if !ok {
		return "no guest"
	}
	memory, _, _ := strings.Cut(c.Memory, "|") // the rest belongs to demandTokens
	return memory + "/" + c.Files
}

// check fails the test for an error.
func (m *testHost) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestPause(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		conn, err := n.DialGuest(t.Context(), id, 80)
		m.check(err)
		resp, err := n.Pause(t.Context(), &agentv1.PauseRequest{Id: string(id)})
		m.check(err)
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Error("a connection stayed open after the pause")
		}
		if sb := resp.GetSandbox(); sb.GetState() != agentv1.State_STATE_PAUSED || sb.GetPausedAt() == nil || sb.GetPausedKind() != kindMemory ||
			sb.GetPausedBytes() == 0 || sb.GetEndAt() == nil {
			t.Errorf("got %v; want it paused with its memory", sb)
		}
		if l := resp.GetLoad(); l.GetSandboxes() != 0 || l.GetAllocated().GetMemoryBytes() != 0 || l.GetAllocated().GetDiskBytes() == 0 {
			t.Errorf("load %v; want only disk allocated", l)
		}
		n.verify()
		if guests, nets := m.guests(), m.net.ids(); len(guests) != 0 || len(nets) != 0 {
			t.Errorf("left behind: guests %v, networks %v", guests, nets)
		}
	})
}

// TestPaused checks which operations a paused sandbox allows.
func TestPaused(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.check(n.pauseIt(id, kindMemory))
		if err := n.pauseIt(id, kindMemory); !errors.Is(err, errdefs.ErrConflict) || err.Error() != "sandbox "+string(id)+" is already paused" {
			t.Errorf("paused twice: %v; want a conflict that explains it", err)
		}
		if _, err := n.DialGuest(t.Context(), id, 80); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("dialed: %v; want a conflict", err)
		}
		if _, err := n.Metrics(t.Context(), &agentv1.MetricsRequest{Id: string(id)}); err != nil {
			t.Errorf("metrics: %v; want the samples from before the pause", err)
		}
		if logs, err := n.Logs(t.Context(), &agentv1.LogsRequest{Id: string(id)}); err != nil || len(logs.GetEntries()) != 2 {
			t.Errorf("logs: %v, %v; want two entries", logs, err)
		}
		advanceClock(24 * time.Hour)
		if got := n.state(id); got != "paused" {
			t.Errorf("long after its timeout it is %q; want it paused", got)
		}
	})
}

func TestPauseFilesOnly(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) {
			r.Guest = &agentv1.GuestSettings{Env: map[string]string{"A": "0", "B": "2"}, User: "root"}
		})
		m.put(id, "mem", "disk")
		m.check(n.pauseIt(id, kindFiles))
		m.mu.Lock()
		delete(m.inits, id)
		m.mu.Unlock()
		if _, err := n.resumeIt(id, func(r *agentv1.ResumeRequest) { r.Cold, r.Timeout = true, nil }); err != nil {
			t.Fatal(err)
		}
		if got := m.guestContents(id); got != "/disk" {
			t.Errorf("guest contents: %s", got)
		}
		b := m.init(id)
		if b.EnvVars["A"] != "1" || b.EnvVars["B"] != "2" || b.DefaultUser != "root" || b.DefaultWorkdir != "/root" ||
			b.AccessToken != types.AccessToken(m.server.secret, id) {
			t.Errorf("init: %+v", b)
		}
		m.check(n.pauseIt(id, kindMemory))
		_, err := n.resumeIt(id, func(r *agentv1.ResumeRequest) { r.Cold = true })
		if codeOf(err) != connect.CodeUnimplemented {
			t.Errorf("cold resume of a memory checkpoint: %v", err)
		}
		n.verify()
	})
}

func TestPauseFailures(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { return errdefs.Unavailablef("the disk is full") })
		if err := n.pauseIt(id, kindMemory); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "the disk is full") {
			t.Errorf("pause: %v", err)
		}
		if got := n.state(id); got != "running" {
			t.Errorf("state: %s", got)
		}
		if c, err := n.DialGuest(t.Context(), id, 80); err != nil {
			t.Error(err)
		} else {
			m.check(c.Close())
		}
		logs, err := n.Logs(t.Context(), &agentv1.LogsRequest{Id: string(id)})
		m.check(err)
		if text := logs.String(); !strings.Contains(text, "is still running") || !strings.Contains(text, "the disk is full") {
			t.Errorf("logs: %s", text)
		}
		n.verify()
		m.host.OnSave(func(id types.SandboxID, _ engine.SaveSpec) error { return m.host.OOM(id) })
		if err := n.pauseIt(id, kindMemory); err == nil {
			t.Error("paused a guest that has exited")
		}
		synctest.Wait()
		if got := n.state(id); got != "failed: out of memory: the limit is 256 MiB" {
			t.Errorf("state: %s", got)
		}
		n.verify()
	})
}

// TestAutoPauseFallsBackToFiles has every save with memory fail, as on a node that is short of memory.
func TestAutoPauseFallsBackToFiles(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.AutoPause, r.Timeout = true, durationpb.New(time.Minute) })
		m.host.OnSave(func(_ types.SandboxID, spec engine.SaveSpec) error {
			if spec.Kind == engine.SaveMemory {
				return errdefs.Unavailablef("the node lacks memory")
			}
			return nil
		})
		advanceClock(2 * time.Minute)
		if got := n.state(id); !strings.HasPrefix(got, "paused: timeout; only its files were saved: ") || !strings.Contains(got, "lacks memory") {
			m.t.Errorf("after its timeout: %s", got)
		}
		n.verify()
	})
}

func TestAutoPauseSoonAfterABriefFailure(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.AutoPause, r.Timeout = true, durationpb.New(time.Minute) })
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { return errdefs.Unavailablef("the disk is full") })
		advanceClock(70 * time.Second)
		m.host.OnSave(nil)
		advanceClock(20 * time.Second)
		if got := n.state(id); got != "paused: timeout" {
			m.t.Errorf("20 seconds after the disk has free space again: %s", got)
		}
		n.verify()
	})
}

func TestAutoPause(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		auto := func(r *agentv1.CreateRequest) {
			r.AutoPause, r.AutoPauseKind, r.Timeout = true, kindFiles, durationpb.New(time.Minute)
		}
		id, broken, never := n.create(auto), n.create(auto), n.create(auto)
		m.host.OnSave(func(b types.SandboxID, _ engine.SaveSpec) error {
			switch b {
			case broken:
				return errdefs.Unavailablef("the disk is full")
			case never:
				return errdefs.Unsupportedf("this engine saves nothing")
			}
			return nil
		})
		advanceClock(59 * time.Second)
		if got := n.state(id); got != "running" {
			t.Errorf("state before the timeout: %s", got)
		}
		advanceClock(2 * time.Second)
		if got := n.state(id); got != "paused: timeout" {
			t.Errorf("state after the timeout: %s", got)
		}
		advanceClock(10 * time.Minute)
		for _, unsaved := range []types.SandboxID{broken, never} {
			if got, events := n.state(unsaved), m.server.types(unsaved); got != "running" || !strings.HasSuffix(events, "timeout_set") {
				t.Errorf("state after repeated pause failures: %s, reported %q", got, events)
			}
		}
		m.host.OnSave(nil)
		advanceClock(6 * time.Minute)
		if got := n.state(broken); got != "paused: timeout" {
			t.Errorf("after the disk has free space again: %s", got)
		}
		if got := m.server.types(id); got != "created started paused" {
			t.Errorf("reported: %q", got)
		}
		resp, err := n.resumeIt(id, func(r *agentv1.ResumeRequest) { r.AutoPause = new(bool) })
		m.check(err)
		if resp.GetSandbox().GetAutoPause() {
			t.Error("auto-pause is still enabled after the resume disabled it")
		}
		advanceClock(6 * time.Minute)
		if got := n.state(id); got != "deleted: timeout" {
			t.Errorf("state after the second timeout: %s", got)
		}
		n.verify()
	})
}

func TestKillPausedSandbox(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.check(n.pauseIt(id, kindMemory))
		m.check(n.kill(id))
		if got := n.state(id); got != "deleted: killed" || len(n.pauses()) != 0 {
			t.Errorf("state: %s, checkpoints %v", got, n.pauses())
		}
		if l := n.jour.Totals(); l.Paused != 0 || l.Allocated.Resources != (types.Resources{}) {
			t.Errorf("journal totals: %+v", l)
		}
		n.verify()
	})
}

func TestKillDuringAPause(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		saving := make(chan struct{})
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error {
			close(saving)
			time.Sleep(time.Second) //nolint:forbidigo // the bubble's clock
			return nil
		})
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := n.pauseIt(id, kindMemory); err == nil {
				t.Error("the pause was not interrupted")
			}
		})
		<-saving
		m.check(n.kill(id))
		wg.Wait()
		if got := n.state(id); got != "deleted: killed" {
			t.Errorf("state: %s", got)
		}
		n.verify()
	})
}

func TestPausedSandboxesSurviveRestart(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id, damaged, gone := n.create(), n.create(), n.create()
		m.put(id, "mem", "disk")
		var ids []string
		for _, b := range []types.SandboxID{id, damaged, gone} {
			m.check(n.pauseIt(b, kindMemory))
			in, _ := n.get(b)
			ids = append(ids, in.record().Checkpoint)
		}
		held, err := n.saves.Hold(ids[1])
		m.check(err)
		n.down()
		m.truncate(held.Dir)
		held.Release()
		m.removeAll("snapshots", ids[2])
		m.net = newFakeNet() // as after a host reboot
		n = m.boot()
		synctest.Wait()
		if got := n.state(id); got != "paused" {
			t.Errorf("state: %s", got)
		}
		for _, b := range []types.SandboxID{damaged, gone} {
			if got := n.state(b); !strings.HasPrefix(got, "lost: the sandbox's pause checkpoint is missing or damaged") {
				t.Errorf("state: %s", got)
			}
		}
		_, err = n.resumeIt(id)
		m.check(err)
		if got := m.guestContents(id); got != "mem/disk" {
			t.Errorf("guest contents: %s", got)
		}
		n.verify()
	})
}

func TestStopAllDeletesPausedSandboxes(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.check(n.pauseIt(id, kindMemory))
		n.stop()
		<-n.ended
		m.check(n.StopAll(t.Context(), "the node is purged"))
		if got := n.state(id); got != "deleted: the node is purged" || len(n.pauses()) != 0 {
			t.Errorf("state: %s, checkpoints %v", got, n.pauses())
		}
	})
}
