package agent

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func ownedBy(project string) func(*agentv1.CreateRequest) {
	return func(r *agentv1.CreateRequest) { r.Project = project }
}

// consume gives a guest a usage in MiB, and takes that from the host.
func (l *levels) consume(m *testHost, id types.SandboxID, disk, memory int64) {
	elapse(6 * time.Second)
	m.check(m.host.SetUsage(id, engine.Stats{DiskBytes: disk * mib, MemoryBytes: memory * mib}))
	l.disk.Add(-disk)
	l.memory.Add(-memory)
	elapse(time.Second)
}

func (m *testHost) wantRefusal(what string, err error, setting string) {
	m.t.Helper()
	if !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), setting) {
		m.t.Errorf("%s: %v; want a refusal that names %s", what, err, setting)
	}
}

func TestShortageOfDiskStopsOnlyItsProject(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		greedy, neighbor := n.create(ownedBy("greedy")), n.create(every("5s"))
		expiring := n.create(ownedBy("greedy"), func(r *agentv1.CreateRequest) { r.AutoPause = true })
		l.consume(m, greedy, 1100, 10)
		since := now()
		l.consume(m, neighbor, 200, 10)
		if !m.host.Frozen(greedy) || m.host.Frozen(neighbor) || !n.recordOf(neighbor).RecoveryPoint.At.After(since) {
			m.t.Errorf("the neighbor is %q with the point %v, and the writer %q", n.state(neighbor), n.recordOf(neighbor).RecoveryPoint, n.state(greedy))
		}
		_, err := n.save(greedy, "snap-1", kindMemory)
		m.wantRefusal("snapshot", err, "reserved-disk")
		m.wantRefusal("pause", n.pauseIt(greedy, kindMemory), "reserved-disk")
		if !m.host.Frozen(greedy) {
			m.t.Error("the writer is no longer frozen")
		}
		n.cycle(n.create())
		if elapse(7 * time.Minute); n.state(expiring) != "running" {
			m.t.Errorf("without space for its memory, the expired sandbox is %q", n.state(expiring))
		}
		l.disk.Store(2000)
		if elapse(6 * time.Minute); n.recordOf(expiring).PausedKind != types.CheckpointMemory {
			m.t.Errorf("with space, the expired sandbox is %q", n.state(expiring))
		}
	})
}

func TestShortageOutlastsAPause(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		writer, _ := frozenWriter(n, l)
		m.check(n.pauseIt(writer, kindMemory))
		elapse(time.Minute)
		_, err := n.resumeIt(writer)
		m.check(err)
		if elapse(6 * time.Second); !m.host.Frozen(writer) {
			m.t.Error("a pause and a resume have ended the freeze")
		}
	})
}

func TestShortageOfMemoryPausesItsProject(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		l.disk.Store(9000)
		l.memory.Store(5000)
		n := m.boot()
		largest, neighbor, growing, paused := n.create(), n.create(), n.create(ownedBy("greedy")), n.create(ownedBy("greedy"))
		m.check(errors.Join(n.pauseIt(paused, kindMemory), n.pauseIt(neighbor, kindMemory)))
		l.consume(m, largest, 0, 3000)
		l.consume(m, growing, 0, 1200)
		_, err := n.resumeIt(paused)
		m.wantRefusal("resume", err, "reserved-memory")
		_, err = n.resumeIt(neighbor)
		m.check(err)
		elapse(10 * time.Second)
		if r := n.recordOf(growing); !r.AwaitsMemory() || n.state(largest) != "running" {
			m.t.Errorf("the largest is %q, and the cause %q", n.state(largest), n.state(growing))
		}
	})
}

// filling is an upload that takes 10 MiB of the disk for each read.
type filling struct{ *levels }

func (f filling) Read(p []byte) (int, error) {
	if f.disk.Add(-10) <= 0 {
		return 0, io.EOF
	}
	return len(p), nil
}

func TestShortageStopsAnUpload(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		id := string(types.NewVolumeID())
		_, err := n.PutVolume(m.t.Context(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: id, Name: "data", Project: "greedy"}})
		m.check(err)
		w := httptest.NewRecorder()
		n.Content(func(context.Context) bool { return true }).ServeHTTP(w, httptest.NewRequest(http.MethodPut, "/volumes/"+id+"/file?path=a", filling{l}))
		if w.Code != http.StatusInsufficientStorage || !strings.Contains(w.Body.String(), "reserved-disk") || l.disk.Load() < 900 {
			m.t.Errorf("status %d with %d MiB free: %s", w.Code, l.disk.Load(), w.Body)
		}
	})
}

func TestShortageStopsACopy(t *testing.T) {
	bubbles(t, func(m, to *testHost) {
		l, peers := to.withLevels(), newPeerNetwork()
		m.near, to.near = peers, peers
		source, target := m.boot(), to.boot()
		_, err := source.save(source.create(), "snap-1", kindMemory)
		m.check(err)
		req := &agentv1.FetchRequest{CheckpointId: "snap-1", Peers: peers.add(source), Project: "default"}
		l.disk.Store(900)
		_, err = target.Fetch(m.t.Context(), req)
		m.wantRefusal("fetch", err, "reserved-disk")
		req.Project = "" // as for an evacuation
		_, err = target.Fetch(m.t.Context(), req)
		m.check(err)
	})
}

func TestStartsTakeTurnsByProject(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.MaxStarting, m.cfg.MaxWaiting = 1, 6
		m.host.SetLatency(time.Second)
		n := m.boot()
		var creates sync.WaitGroup
		defer creates.Wait()
		for range 7 {
			creates.Go(func() { n.create(ownedBy("greedy")) })
		}
		synctest.Wait()
		n.create()
		if waiting, _ := n.guests.limiter.Waiting(); waiting < 3 {
			m.t.Errorf("the create has passed only %d of the other project", waiting)
		}
	})
}
