package agent

import (
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/node/pressure"
)

// levels is the free disk space and memory of a test's host in MiB. Both floors are 1,000.
type levels struct{ disk, memory *atomic.Int64 }

func (m *testHost) withLevels() *levels {
	l := &levels{disk: &m.disk.freeMiB, memory: &atomic.Int64{}}
	l.disk.Store(2000)
	l.memory.Store(2000)
	m.disk.reserve, m.cfg.VolumesDir = 1000*mib, filepath.Join(m.dir, "volumes")
	m.cfg.MemoryLevel = func() pressure.Level { return pressure.Level{Free: l.memory.Load() * mib, Floor: 1000 * mib} }
	return l
}

func elapse(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// frozenWriter returns a sandbox that has been frozen for its writes, and its neighbor.
func frozenWriter(n *node, l *levels) (writer, neighbor types.SandboxID) {
	writer, neighbor = n.create(), n.create()
	elapse(6 * time.Second)
	n.m.check(n.m.host.SetUsage(writer, engine.Stats{DiskBytes: 1500 << 20}))
	l.disk.Store(500)
	elapse(time.Second)
	return writer, neighbor
}

func TestWriterIsFrozenUntilSpaceIsFree(t *testing.T) {
	bubble(t, func(m *testHost) {
		t, l := m.t, m.withLevels()
		n := m.boot()
		writer, neighbor := frozenWriter(n, l)
		if _, err := n.DialGuest(t.Context(), writer, 80); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "low on disk space") {
			t.Errorf("dial: %v; want the reason", err)
		}
		m.check(m.host.SetUsage(writer, engine.Stats{}))
		l.disk.Store(1050) // enough for a snapshot, but not for a thaw
		_, err := n.save(writer, "snap-1", kindMemory)
		m.check(err)
		n.down()
		n = m.boot()
		elapse(time.Second)
		if got := n.state(writer); !m.host.Frozen(writer) || m.host.Frozen(neighbor) || !strings.Contains(got, string(writer)+", which has 1500 MiB") {
			t.Errorf("after a snapshot and a restart, the writer is %q; want only it frozen", got)
		}
		l.disk.Store(2000)
		elapse(2 * time.Second)
		if got := m.server.types(writer); m.host.Frozen(writer) || n.state(writer) != "running" || !strings.HasSuffix(got, "frozen snapshotted adopted thawed") {
			t.Errorf("with free space, the writer is %q after %q", n.state(writer), got)
		}
	})
}

func TestFrozenSandboxCanBeKilled(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		writer, _ := frozenWriter(n, l)
		m.check(n.kill(writer))
		n.verify()
	})
}

func TestUnrecordedFreezeEndsAtARestart(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.withLevels()
		n := m.boot()
		id := n.create()
		n.down()
		m.check(fake.New(m.host).Freeze(m.t.Context(), id))
		m.boot()
		if synctest.Wait(); m.host.Frozen(id) {
			m.t.Error("the guest is still frozen")
		}
	})
}

func TestLowMemoryPausesTheCause(t *testing.T) {
	bubble(t, func(m *testHost) {
		t, l := m.t, m.withLevels()
		l.disk.Store(9000)
		n := m.boot()
		largest, growing := n.create(), n.create()
		m.check(m.host.SetUsage(largest, engine.Stats{MemoryBytes: 3000 << 20}))
		elapse(6 * time.Second)
		m.check(m.host.SetUsage(growing, engine.Stats{MemoryBytes: 1500 << 20}))
		l.memory.Store(500)
		elapse(time.Second)
		if _, err := n.Create(t.Context(), request()); err == nil || !strings.Contains(err.Error(), "low on memory") || !m.host.Frozen(growing) {
			t.Errorf("create: %v; want it rejected, and the growing sandbox frozen", err)
		}
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { l.memory.Store(1500); return nil })
		elapse(5 * time.Second)
		if r := n.recordOf(growing); !r.AwaitsMemory() || n.state(largest) != "running" {
			t.Errorf("the largest is %q, and the other %q", n.state(largest), n.state(growing))
		}
	})
}

// TestBurstOfMemoryIsNoticed has a sandbox take memory once, and then stop growing.
func TestBurstOfMemoryIsNoticed(t *testing.T) {
	for _, when := range []string{"between a reading and its sample", "before its first sample"} {
		t.Run(when, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				l := m.withLevels()
				var afterReading atomic.Pointer[func()]
				read := m.cfg.MemoryLevel
				m.cfg.MemoryLevel = func() pressure.Level {
					level := read()
					if f := afterReading.Swap(nil); f != nil {
						(*f)()
					}
					return level
				}
				n := m.boot()
				neighbor := n.create()
				elapse(6 * time.Second)
				id := n.create()
				synctest.Wait()
				burst := func() {
					m.check(m.host.SetUsage(id, engine.Stats{MemoryBytes: 1500 * mib}))
					l.memory.Store(500)
				}
				if when == "before its first sample" {
					burst()
				} else {
					elapse(6 * time.Second)
					l.memory.Store(1500) // the reading sees only the start of the burst
					afterReading.Store(&burst)
				}
				if elapse(time.Second); !m.host.Frozen(id) || m.host.Frozen(neighbor) {
					m.t.Errorf("the cause is %q, and its neighbor %q", n.state(id), n.state(neighbor))
				}
			})
		})
	}
}
