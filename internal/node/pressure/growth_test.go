package pressure

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

func TestHeadroomFollowsTheDemand(t *testing.T) {
	d := NewDisk(DiskConfig{Storage: loopfs.Settings{DataDir: t.TempDir()}})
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
		d.Provide(step.demandGiB << 30)
		d.growth.lowerHeadroom(step.demandGiB<<30, time.Now().Add(step.after))
		if got := d.growth.headroom.Load() >> 30; got != step.wantGiB {
			t.Errorf("step %d: a headroom of %d GiB, want %d", i, got, step.wantGiB)
		}
	}
}
