package memwatch

import (
	"testing"
	"time"
)

func TestCheckInterval(t *testing.T) {
	for _, tc := range []struct {
		roomMiB, cpus int64
		want          time.Duration
	}{
		{256, 1, 62500 * time.Microsecond},
		{256, 2, 62500 * time.Microsecond},
		{-1, 2, minPause},
		{1024, 2, maxPause},
		{10 << 10, 2, maxPause}, // as nanoseconds, this overflows
		{1 << 30, 2, maxPause},
		{4096, 64, 31250 * time.Microsecond},
		{0, 4, minPause / 2},
		{0, 64, leastPause},
	} {
		if got := checkInterval(tc.roomMiB<<20, tc.cpus); got != tc.want {
			t.Errorf("%d MiB for %d CPUs: %s, want %s", tc.roomMiB, tc.cpus, got, tc.want)
		}
	}
}
