package gvisor

import (
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

func TestGuestCPUs(t *testing.T) {
	for milli, want := range map[int64]int64{1: 1, 500: 1, 1000: 1, 1001: 2, 1500: 2, 8000: 8} {
		if got := guestCPUs(milli); got != want {
			t.Errorf("%d: got %d, want %d", milli, got, want)
		}
	}
}

func TestDescribe(t *testing.T) {
	exited := func(code int) status { return status{known: true, wait: unix.WaitStatus(code << 8)} }
	killed := status{known: true, wait: unix.WaitStatus(unix.SIGKILL)}
	for _, tt := range []struct {
		name            string
		s               status
		stopped, killed bool
		want            engine.Exit
	}{
		{"own end", exited(3), false, false, engine.Exit{Code: 3, Reason: "its first process exited with code 3"}},
		{"clean exit after an OOM kill", exited(0), false, true, engine.Exit{Reason: "its first process exited with code 0"}},
		{"stopped", killed, true, false, engine.Exit{Code: -1, Reason: "stopped"}},
		{"out of memory", killed, false, true, engine.Exit{Code: -1, OOM: true, Reason: "out of memory: the limit is 512 MiB"}},
		{"killed", killed, false, false, engine.Exit{Code: -1, Reason: "the sentry was killed by signal 9 (killed)"}},
		{"unknown", status{}, false, false, engine.Exit{Code: -1, Reason: "it exited while the daemon was not monitoring it: the exit status is unknown"}},
		{"unknown, out of memory", status{}, false, true, engine.Exit{Code: -1, OOM: true, Reason: "out of memory: the limit is 512 MiB"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := describe(tt.s, tt.stopped, tt.killed, 512<<20); got != tt.want {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
	if got := types.FormatBytes(1000); got != "1000 bytes" {
		t.Errorf("size: got %q", got)
	}
}

func TestOneLine(t *testing.T) {
	for in, want := range map[string]string{
		"": "", "panic: x\ngoroutine 1": "panic: x", "a\x1b[31mb\x00c": "a[31mbc", "\xff\xfeü": "ü", "\n": "",
	} {
		if got := sentryproto.OneLine([]byte(in)); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}

func TestConfigCheck(t *testing.T) {
	for _, tt := range []struct {
		name string
		c    Config
		want string
	}{
		{"good", Config{Root: "/var/lib/cloister/node/gvisor", CgroupParent: "cloister-abc123"}, ""},
		{"relative", Config{Root: "x", CgroupParent: "c"}, "absolute path"},
		{"long group", Config{Root: "/x", CgroupParent: strings.Repeat("x", 65)}, "cgroup name"},
		{"no cgroup", Config{Root: "/x"}, "cgroup name"},
		{"cgroup with path traversal", Config{Root: "/x", CgroupParent: ".."}, "cgroup name"},
		{"nested cgroup", Config{Root: "/x", CgroupParent: "a/b"}, "cgroup name"},
		{"budget", Config{Root: "/x", CgroupParent: "c", MemoryBudgetBytes: -1}, "memory budget"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			err := tt.c.check()
			if tt.want == "" {
				if err != nil || tt.c.SentryBytes != DefaultSentryBytes || tt.c.Logger == nil {
					t.Errorf("got %+v, %v", tt.c, err)
				}
				return
			}
			if !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want an ErrInvalid with %q", err, tt.want)
			}
		})
	}
}

func TestProcessIdentity(t *testing.T) {
	p, err := openProcess(os.Getpid(), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if p.Ended() || p.Start == 0 {
		t.Errorf("this process: got %+v", p)
	}
	if _, err := openProcess(os.Getpid(), p.Start+1); !errors.Is(err, unix.ESRCH) {
		t.Errorf("reused PID: got %v, want ESRCH", err)
	}
}
