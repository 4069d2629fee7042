package agent

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/reconcile"
)

// residentIDs returns the sandbox if its guest is resident.
func (n *node) residentIDs(id types.SandboxID) []types.SandboxID {
	if in, ok := n.get(id); ok && in.isResident() {
		return []types.SandboxID{id}
	}
	return nil
}

// TestResidentGuest checks that a recently paused sandbox resumes with its resident guest, or from its checkpoint if that guest is gone.
func TestResidentGuest(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(n *node, short *atomic.Bool, id types.SandboxID) *node
		stays     bool
	}{
		"immediately": {func(n *node, _ *atomic.Bool, _ types.SandboxID) *node { return n }, true},
		"a minute later": {func(n *node, _ *atomic.Bool, _ types.SandboxID) *node {
			advanceClock(residentTTL + time.Second)
			return n
		}, false},
		"guest exited": {crashResident, false},
		"memory pressure": {func(n *node, short *atomic.Bool, _ types.SandboxID) *node {
			short.Store(true)
			advanceClock(2 * reconcile.PressureInterval)
			return n
		}, false},
		"node restarted": {func(n *node, _ *atomic.Bool, _ types.SandboxID) *node { n.down(); return n.m.boot() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				t := m.t
				var short atomic.Bool
				m.cfg.MaxResident, m.cfg.MemoryPressure = 1, short.Load
				n := m.boot()
				id, other := n.create(), n.create()
				m.put(id, "mem", "disk")
				m.check(n.pauseIt(id, kindMemory))
				m.check(n.pauseIt(other, kindMemory))
				if got := m.guests(); !slices.Contains(got, id) || slices.Contains(got, other) {
					t.Errorf("guests after two pauses: %v; want only the first, %s", got, id)
				}
				n = c.meanwhile(n, &short, id)
				synctest.Wait()
				if got := slices.Contains(m.guests(), id); got != c.stays {
					t.Errorf("guest exists: %v; want %v", got, c.stays)
				}
				n.verify()
				_, err := n.resumeIt(id)
				m.check(err)
				if got := m.guestContents(id); got != "mem/disk" || n.state(id) != "running" {
					t.Errorf("state %s, contents %q; want running with memory and disk preserved", n.state(id), got)
				}
				conn, err := n.DialGuest(t.Context(), id, 80)
				m.check(err)
				m.check(conn.Close())
				n.verify()
			})
		})
	}
}

func crashResident(n *node, _ *atomic.Bool, id types.SandboxID) *node {
	n.m.check(n.m.host.Crash(id))
	return n
}

func TestGuestOfAnEarlierDaemonIsNotResident(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.MaxResident = 1
		n := m.boot()
		id := n.create()
		n.down()
		m.check(m.boot().pauseIt(id, kindMemory))
		if synctest.Wait(); slices.Contains(m.guests(), id) {
			m.t.Error("the guest is still in memory")
		}
	})
}
