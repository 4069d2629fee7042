package daemon

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestHeadroomFollowsTheDemand(t *testing.T) {
	m := &diskMonitor{cfg: &config.Config{DataDir: t.TempDir()}}
	for i, step := range []struct {
		demandGiB int64
		after     time.Duration
		wantGiB   int64
	}{
		{10, 0, 0},
		{20, 0, 40},
		{40, 0, 40},
		{50, 0, 100},
		{0, headroomRetention / 2, 100},
		{30, time.Hour, 100},
		{20, time.Hour + headroomRetention/2, 100},
		{20, 2 * time.Hour, 40},
		{10, 3 * time.Hour, 0},
		{30_000, 0, 512},
	} {
		m.provide(step.demandGiB << 30)
		m.relax(step.demandGiB<<30, time.Now().Add(step.after))
		if got := m.headroom.Load() >> 30; got != step.wantGiB {
			t.Errorf("step %d: a headroom of %d GiB, want %d", i, got, step.wantGiB)
		}
	}
}
