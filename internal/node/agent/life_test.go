package agent

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// advanceClock advances the clock and waits for the effects.
func advanceClock(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // the bubble's clock
	synctest.Wait()
}

func TestTimeout(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		short := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(10 * time.Second) })
		long := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(20 * time.Second) })
		advanceClock(9999 * time.Millisecond)
		if got := n.state(short); got != "running" {
			t.Errorf("state just before the timeout: %s", got)
		}
		advanceClock(2 * time.Millisecond)
		if got := n.state(short); got != "deleted: timeout" {
			t.Errorf("state just after the timeout: %s", got)
		}
		if got := n.state(long); got != "running" {
			t.Errorf("state of the sandbox with the longer timeout: %s", got)
		}
		if got := m.server.types(short); got != "created started timed_out" {
			t.Errorf("reported: %q", got)
		}
		n.verify()
		advanceClock(time.Hour) // long after the retention
		if _, ok := n.get(short); ok {
			t.Error("the record of a stopped sandbox is never deleted")
		}
		if recs, err := n.jour.Records(t.Context()); err != nil || len(recs) != 0 {
			t.Errorf("%d records, %v", len(recs), err)
		}
	})
}

func TestSetTimeout(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(100 * time.Second) })
		set := func(d *durationpb.Duration, extend bool) time.Duration {
			t.Helper()
			resp, err := n.SetTimeout(t.Context(), &agentv1.SetTimeoutRequest{Id: string(id), Timeout: d, ExtendOnly: extend})
			if err != nil {
				t.Fatal(err)
			}
			if resp.GetSandbox().GetEndAt() == nil {
				return -1
			}
			return time.Until(resp.GetSandbox().GetEndAt().AsTime())
		}
		sec := func(n int) *durationpb.Duration { return durationpb.New(time.Duration(n) * time.Second) }
		for _, c := range []struct {
			d      *durationpb.Duration
			extend bool
			want   time.Duration
		}{
			{sec(50), true, 100 * time.Second},
			{sec(200), true, 200 * time.Second},
			{sec(60), false, 60 * time.Second},
			{nil, true, -1},
			{sec(10), true, -1},
			{sec(10), false, 10 * time.Second},
		} {
			if got := set(c.d, c.extend); got != c.want {
				t.Errorf("set %v, extend only %v: %v, want %v", c.d.AsDuration(), c.extend, got, c.want)
			}
		}
		set(sec(0), false)
		synctest.Wait()
		if got := n.state(id); got != "deleted: timeout" {
			t.Errorf("after a timeout of 0: %s", got)
		}
		_, err := n.SetTimeout(t.Context(), &agentv1.SetTimeoutRequest{Id: string(id), Timeout: sec(5)})
		if codeOf(err) != connect.CodeNotFound {
			t.Errorf("timeout of a stopped sandbox: %v", err)
		}
		if got := m.server.types(id); got != "created started "+strings.Repeat("timeout_set ", 5)+"timed_out" {
			t.Errorf("reported: %q", got)
		}
	})
}

func TestGuestExits(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(m *testHost, id types.SandboxID) error
		want string
	}{
		"out of memory": {func(m *testHost, id types.SandboxID) error { return m.host.OOM(id) }, "failed: out of memory: the limit is 256 MiB"},
		"crash":         {func(m *testHost, id types.SandboxID) error { return m.host.Crash(id) }, "failed: the sentry was killed by signal 9 (killed)"},
		"exit": {
			func(m *testHost, id types.SandboxID) error { return m.host.End(id, engine.Exit{Code: 1}) },
			"failed: the sandbox's first process exited with code 1",
		},
		"gone": {func(m *testHost, id types.SandboxID) error { return m.host.End(id, engine.Exit{Code: -1}) }, "failed: the sandbox's process was killed"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				t := m.t
				n := m.boot()
				id := n.create()
				conn, err := n.DialGuest(t.Context(), id, 8080)
				if err != nil {
					t.Fatal(err)
				}
				if err := c.end(m, id); err != nil {
					t.Fatal(err)
				}
				if _, err := conn.Read(make([]byte, 1)); err == nil {
					t.Error("the connection stayed open")
				}
				synctest.Wait()
				if got := n.state(id); got != c.want {
					t.Errorf("state %q, want %q", got, c.want)
				}
				if got := m.server.types(id); got != "created started failed" {
					t.Errorf("reported: %q", got)
				}
				_, err = n.DialGuest(t.Context(), id, 8080)
				if !errors.Is(err, errdefs.ErrNotFound) || !strings.Contains(err.Error(), strings.TrimPrefix(c.want, "failed: ")) {
					t.Errorf("dial after the exit: %v", err)
				}
				n.verify()
			})
		})
	}
}

func TestDialGuest(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		if _, err := n.DialGuest(t.Context(), "unknown", 80); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("an unknown sandbox: %v", err)
		}
		if _, err := n.DialGuest(t.Context(), id, 1); !errors.Is(err, errdefs.ErrUnavailable) || !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a closed port: %v", err)
		}
		var conns []net.Conn
		for range 3 {
			c, err := n.DialGuest(t.Context(), id, 80)
			if err != nil {
				t.Fatal(err)
			}
			conns = append(conns, c)
		}
		if err := conns[0].Close(); err != nil {
			t.Error(err)
		}
		in, _ := n.get(id)
		if len(in.conns) != 2 {
			t.Errorf("%d connections are tracked, want 2", len(in.conns))
		}
		if err := n.kill(id); err != nil {
			t.Fatal(err)
		}
		for _, c := range conns {
			if _, err := c.Read(make([]byte, 1)); err == nil {
				t.Error("a connection stayed open after the kill")
			}
		}
	})
}

// TestDialGuestOverTCP checks that a connection into a sandbox supports all TCP operations, and is reset when the sandbox stops.
func TestDialGuestOverTCP(t *testing.T) {
	ln, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	in := newInstance(&journal.Record{Sandbox: types.Sandbox{ID: "x", State: types.StateRunning}})
	near, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	far, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = far.Close() }()
	c, err := in.track(near, false, engine.NoScheduler{})
	if err != nil {
		t.Fatal(err)
	}
	if _, ok := c.(io.ReaderFrom); !ok {
		t.Error("no ReadFrom, so no splice into it")
	}
	if _, ok := c.(io.WriterTo); !ok {
		t.Error("no WriteTo, so no splice out of it")
	}
	if nc, ok := c.(interface{ NetConn() net.Conn }); !ok || nc.NetConn() != near {
		t.Error("NetConn does not return the underlying TCP connection")
	}
	in.closeConns()
	if _, err := far.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the guest's side reads %v, want a reset", err)
	}
	if _, err := in.track(near, false, engine.NoScheduler{}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("track a connection after closeConns: %v", err)
	}
}

// flakyStopEngine is an engine whose guests do not stop on the first attempt.
type flakyStopEngine struct {
	engine.Engine
	mu   sync.Mutex
	left int
}

func (s *flakyStopEngine) Stop(ctx context.Context, id types.SandboxID) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.left > 0 {
		s.left--
		return errTest
	}
	return s.Engine.Stop(ctx, id)
}

func TestStopIsRetried(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.load()
		s := &flakyStopEngine{Engine: fake.New(m.host)}
		n.guests.engine = s
		n.run()
		id := n.create()
		s.left = 3
		if err := n.kill(id); !errors.Is(err, errdefs.ErrUnavailable) || !errors.Is(err, errTest) {
			t.Errorf("kill: %v", err)
		}
		if got := n.state(id); got != "stopping" {
			t.Errorf("state: %s", got)
		}
		if n.jour.Totals().Allocated.Sandboxes != 1 {
			t.Error("resources were released while the guest may still be running")
		}
		advanceClock(5 * time.Second)
		if got := n.state(id); got != "deleted: killed" {
			t.Errorf("state: %s", got)
		}
		n.verify()

		// The same for a create that fails.
		s.left = 2
		m.net.failNext = nil
		m.onGuest(func(_ types.SandboxID, r *http.Request) (int, string) {
			if r.URL.Path == "/init" {
				return 500, "no"
			}
			return 0, ""
		})
		if _, err := n.Create(t.Context(), request()); err == nil {
			t.Error("create succeeded although /init failed")
		}
		if n.jour.Totals().Allocated.Sandboxes != 1 {
			t.Error("resources were released while the guest may still be running")
		}
		advanceClock(5 * time.Second)
		n.verify()
		if n.jour.Totals().Allocated.Sandboxes != 0 {
			t.Error("the failed sandbox was not cleaned up")
		}
	})
}

func TestManyExpireConcurrently(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		for range 60 {
			n.create(func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(10 * time.Second) })
		}
		advanceClock(11 * time.Second)
		n.verify()
		if got := n.jour.Totals().Allocated.Sandboxes; got != 0 {
			t.Errorf("%d are left", got)
		}
	})
}

func TestMetrics(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.Samples = 3
		n := m.boot()
		id := n.create()
		advanceClock(2 * time.Second)
		use := func(cpu time.Duration) {
			t.Helper()
			if err := m.host.SetUsage(id, engine.Stats{CPUTime: cpu, MemoryBytes: 10, CacheBytes: 5, DiskBytes: 7}); err != nil {
				t.Fatal(err)
			}
		}
		get := func(req *agentv1.MetricsRequest) []*agentv1.MetricSample {
			t.Helper()
			req.Id = string(id)
			resp, err := n.Metrics(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}
			return resp.GetSamples()
		}
		use(500 * time.Millisecond)
		s := get(&agentv1.MetricsRequest{})
		if len(s) != 1 || s[0].GetCpuUsedPercent() != 25 || s[0].GetCpuCount() != 1 || s[0].GetMemoryTotalBytes() != 256*mib ||
			s[0].GetMemoryUsedBytes() != 10 || s[0].GetMemoryCacheBytes() != 5 || s[0].GetDiskUsedBytes() != 7 || s[0].GetDiskTotalBytes() != 1024*mib {
			t.Errorf("immediately: %v", s)
		}
		for i := range 5 {
			use(500*time.Millisecond + time.Duration(i+1)*time.Second)
			advanceClock(5 * time.Second)
		}
		s = get(&agentv1.MetricsRequest{})
		if len(s) != 3 || s[2].GetCpuUsedPercent() != 20 {
			t.Errorf("after 25 s: %v", s)
		}
		if s := get(&agentv1.MetricsRequest{Start: timestamppb.New(time.Now().Add(-6 * time.Second))}); len(s) != 1 {
			t.Errorf("the last 6 s: %v", s)
		}
		if s := get(&agentv1.MetricsRequest{End: timestamppb.New(time.Now().Add(-6 * time.Second))}); len(s) != 2 {
			t.Errorf("before that: %v", s)
		}
		if err := n.kill(id); err != nil {
			t.Fatal(err)
		}
		if _, err := n.Metrics(t.Context(), &agentv1.MetricsRequest{Id: string(id)}); codeOf(err) != connect.CodeNotFound {
			t.Errorf("metrics of a stopped sandbox: %v", err)
		}
	})
}
