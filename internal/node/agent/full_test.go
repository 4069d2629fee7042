package agent

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// TestDiskPressureRejectsCreates checks that a node rejects new sandboxes while its disk is nearly full, regardless of its capacity.
func TestDiskPressureRejectsCreates(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.disk.reserve = 2 << 30
		n := m.boot()
		n.create()
		m.disk.setFull(true)
		if _, err := n.Create(t.Context(), request()); !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "1GiB free") {
			t.Errorf("create on a full disk: %v", err)
		}
		advanceClock(2 * n.cfg.ReportInterval)
		if got := m.server.lastLoad().GetDiskPressure(); got != "1GiB free on the disk of "+m.dir+", less than reserved-disk (2GiB)" {
			t.Errorf("the server received %q", got)
		}
		m.disk.setFull(false)
		n.create()
	})
}

// TestMaxSandboxes checks that a node rejects creates beyond its sandbox limit immediately, after evicting warm sandboxes.
func TestMaxSandboxes(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.opt.MaxSandboxes = 3
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, filling := n.pools.Count(); return ready == 2 && filling == 0 })
		n.create()
		n.create()
		began := time.Now()
		if _, err := n.Create(t.Context(), request()); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("create beyond the limit: %v", err)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("rejection took %v", took)
		}
	})
}

// TestDiskPressureDrainsPools checks that warm sandboxes do not prevent the eviction of their image from a full disk.
func TestDiskPressureDrainsPools(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.disk.reserve = 2 << 30
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 2 })
		m.disk.setFull(true)
		advanceClock(10 * time.Second)
		if ready, _ := n.pools.Count(); ready != 0 {
			m.t.Errorf("%d warm sandboxes on a full disk", ready)
		}
	})
}

func TestFullDiskIsUnavailable(t *testing.T) {
	if err := asUnavailable(&os.PathError{Op: "mkdir", Err: syscall.ENOSPC}); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("a resume on a full disk fails with an internal error: %v", err)
	}
}
