package mounts

import (
	"errors"
	"runtime"
	"testing"
)

func TestKeepStopsAServerThatIsStarting(t *testing.T) {
	needRoot(t)
	s, filled := NewServers("/proc/self/exe"), make(chan error, 1)
	for range 5 {
		go func() { filled <- s.Keep(1) }()
		for !s.missing() && len(filled) == 0 {
			runtime.Gosched()
		}
		if err := errors.Join(s.Keep(0), <-filled); err != nil || len(s.waiting) != 0 {
			t.Fatalf("%d servers remain, error %v", len(s.waiting), err)
		}
	}
}
