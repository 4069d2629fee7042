package pressure

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

func TestAvailableExcludesTheReserve(t *testing.T) {
	dir := t.TempDir()
	if free, err := NewDisk(DiskConfig{Storage: loopfs.Settings{DataDir: dir}, Reserve: 1 << 60}).Available(dir); err != nil || free >= 0 {
		t.Errorf("%d bytes, %v", free, err)
	}
}

type freeMiB struct{ *int64 }

func (f freeMiB) Free() (int64, error) { return *f.int64 * mib, nil }

func (freeMiB) Used() float64 { return 0 }

func TestPressureEndsAboveTheReserve(t *testing.T) {
	var free int64
	d := NewDisk(DiskConfig{Storage: loopfs.Settings{DataDir: "/data"}, Reserve: 1000 * mib, Meter: freeMiB{&free}})
	for _, step := range []struct {
		free int64
		want string
	}{
		{1000, ""},
		{999, "999MiB free on the disk of /data, less than reserved-disk (1000MiB)"},
		{1099, "1099MiB free on the disk of /data, not yet 10% more than reserved-disk (1000MiB)"},
		{1100, ""},
		{1000, ""},
	} {
		if free = step.free; d.Pressure() != step.want {
			t.Errorf("%d MiB: %q, want %q", free, d.Pressure(), step.want)
		}
	}
}
