package oom

import (
	"testing"
	"time"
)

func TestFindKilled(t *testing.T) {
	const log = "<6>[    0.000000] Starting gVisor...\n" +
		"<3>[   12.500000] Out of memory: Killed process 27 (python3) anon-rss:400000kB, limit:524288kB\n" +
		"<3>[   99.000000] Out of memory: Killed process 31 (a (b) c) anon-rss:1kB, limit:524288kB\n"
	for _, tc := range []struct {
		name   string
		pid    int
		anyone bool
		since  time.Duration
		want   string
	}{
		{"itself", 27, false, 0, "out of memory: python3 (process 27) was killed"},
		{"a name with brackets", 31, false, 0, "out of memory: a (b) c (process 31) was killed"},
		{"killed, but not by OOM", 28, false, 0, ""},
		{"a shell's command", 5, true, 20 * time.Second, "out of memory: a (b) c (process 31) was killed"},
		{"shell started after the kill", 5, true, 100 * time.Second, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := findKilled([]byte(log), tc.pid, tc.anyone, tc.since); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}
