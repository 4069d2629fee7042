package agent

import (
	"errors"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func (n *node) resumeIt(id types.SandboxID, change ...func(*agentv1.ResumeRequest)) (*agentv1.ResumeResponse, error) {
	req := &agentv1.ResumeRequest{Id: string(id), Timeout: durationpb.New(5 * time.Minute)}
	for _, f := range change {
		f(req)
	}
	return n.Resume(n.m.t.Context(), req)
}

func TestResume(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		m.check(n.pauseIt(id, kindMemory))
		m.mu.Lock()
		delete(m.inits, id)
		m.mu.Unlock()
		back, err := n.resumeIt(id)
		m.check(err)
		if sb := back.GetSandbox(); !back.GetResumed() || sb.GetState() != agentv1.State_STATE_RUNNING || sb.GetPausedAt() != nil ||
			sb.GetPausedBytes() != 0 || time.Until(sb.GetEndAt().AsTime()) != 5*time.Minute {
			t.Errorf("got %v; want it running for 5 minutes more", back)
		}
		if got := m.guestContents(id); got != "mem/disk" {
			t.Errorf("guest contents: %q; want memory and disk preserved", got)
		}
		b := m.init(id)
		if b.AccessToken != types.AccessToken(m.server.secret, id) || len(b.EnvVars) != 0 || b.DefaultUser != "" || b.SandboxID != "" {
			t.Errorf("its agent received %+v; want only its token", b)
		}
		c, err := n.DialGuest(t.Context(), id, 80)
		m.check(err)
		m.check(c.Close())
		synctest.Wait()
		if got, want := m.server.types(id), "created started paused resumed"; got != want {
			t.Errorf("reported %q; want %q", got, want)
		}
		n.verify()
		advanceClock(6 * time.Minute)
		if got, want := n.state(id), "deleted: timeout"; got != want {
			t.Errorf("after its timeout it is %q; want %q", got, want)
		}
		n.verify()
	})
}

func TestConcurrentResumesStartOneGuest(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.check(n.pauseIt(id, kindMemory))
		var mu sync.Mutex
		starts, fail := 0, true
		m.host.SetLatency(time.Second)
		m.host.OnStart(func(engine.Spec) (*engine.Exit, error) {
			mu.Lock()
			defer mu.Unlock()
			starts++
			if fail {
				return nil, errTest
			}
			return nil, nil
		})
		all := func() (resumed, failed int) {
			var wg sync.WaitGroup
			for range 20 {
				wg.Go(func() {
					resp, err := n.resumeIt(id)
					mu.Lock()
					defer mu.Unlock()
					if err != nil {
						failed++
					}
					if resp.GetResumed() {
						resumed++
					}
				})
			}
			wg.Wait()
			return resumed, failed
		}
		if resumed, failed := all(); resumed != 0 || failed != 20 || starts != 1 {
			t.Errorf("with a failing start: %d resumed, %d failed, %d starts", resumed, failed, starts)
		}
		if got := n.state(id); got != "paused" {
			t.Errorf("state: %s", got)
		}
		n.verify()
		mu.Lock()
		fail, starts = false, 0
		mu.Unlock()
		if resumed, failed := all(); resumed != 1 || failed != 0 || starts != 1 {
			t.Errorf("%d resumed, %d failed, %d starts", resumed, failed, starts)
		}
		n.verify()
	})
}

func TestResumeRunningSandbox(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		for _, c := range []struct {
			timeout time.Duration
			extend  bool
			want    time.Duration
		}{
			{time.Minute, true, 5 * time.Minute}, {10 * time.Minute, true, 10 * time.Minute}, {time.Minute, false, time.Minute},
		} {
			resp, err := n.resumeIt(id, func(r *agentv1.ResumeRequest) {
				r.Timeout, r.ExtendOnly, r.AutoPause = durationpb.New(c.timeout), c.extend, new(bool)
			})
			m.check(err)
			if got := time.Until(resp.GetSandbox().GetEndAt().AsTime()); got != c.want || resp.GetResumed() {
				t.Errorf("timeout %v, extend only %v: %v left, resumed %v", c.timeout, c.extend, got, resp.GetResumed())
			}
		}
		m.check(n.kill(id))
		if _, err := n.resumeIt(id); codeOf(err) != connect.CodeNotFound {
			t.Errorf("resume of a stopped sandbox: %v", err)
		}
	})
}

// TestResumeRetriesKilledGuest kills the guest before it responds, as on a busy host. It must be restored from its checkpoint again.
func TestResumeRetriesKilledGuest(t *testing.T) {
	for _, c := range []struct {
		deaths int
		want   string
	}{{2, "running"}, {3, "paused"}} {
		bubble(t, func(m *testHost) {
			n := m.boot()
			id := n.create()
			m.check(n.pauseIt(id, kindMemory))
			starts := 0
			m.host.OnStart(func(engine.Spec) (*engine.Exit, error) {
				if starts++; starts > c.deaths {
					return nil, nil
				}
				return &engine.Exit{Code: 137, Reason: "its first process exited with code 137"}, nil
			})
			if _, err := n.resumeIt(id); (err == nil) != (c.want == "running") || n.state(id) != c.want {
				m.t.Errorf("killed %d times: it is %s, %v; want %s", c.deaths, n.state(id), err, c.want)
			}
			synctest.Wait()
			n.verify()
		})
	}
}

func TestResumeNeedsCapacity(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.opt.Capacity = times(small(), 2)
		m.opt.Capacity.DiskBytes *= 2
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		id := n.create()
		m.check(n.pauseIt(id, kindMemory))
		n.eventually("warm sandboxes to fill the node", func() bool { ready, _ := n.pools.Count(); return ready == 2 })
		_, err := n.resumeIt(id) // they are evicted
		m.check(err)
		m.check(n.pauseIt(id, kindMemory))
		first, second := n.create(), n.create()
		if _, err := n.resumeIt(id); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("resume without capacity: %v", err)
		}
		if got := n.state(id); got != "paused" {
			t.Errorf("state: %s", got)
		}
		m.check(n.kill(first))
		_, err = n.resumeIt(id)
		m.check(err)
		m.check(n.kill(second))
		n.eventually("no create to be in progress", func() bool { _, filling := n.pools.Count(); return filling == 0 })
		synctest.Wait()
		n.verify()
	})
}

// TestFailedResumeStaysPaused checks that a failed restore leaves the sandbox paused.
func TestFailedResumeStaysPaused(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		m.check(n.pauseIt(id, kindMemory))
		m.onGuest(func(_ types.SandboxID, r *http.Request) (int, string) {
			if r.URL.Path == "/init" {
				return http.StatusUnauthorized, "{}"
			}
			return 0, ""
		})
		if _, err := n.resumeIt(id); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("resume: %v", err)
		}
		if got := n.state(id); got != "paused" {
			t.Errorf("state: %s", got)
		}
		n.verify()
		m.onGuest(nil)
		_, err := n.resumeIt(id)
		m.check(err)
		if got := m.guestContents(id); got != "mem/disk" {
			t.Errorf("guest contents: %s", got)
		}
		n.verify()
	})
}
