package agent

import (
	"context"
	"errors"
	"net/http"
	"strings"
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

func TestColdCreate(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		resp, err := n.Create(t.Context(), request())
		if err != nil {
			t.Fatal(err)
		}
		sb := resp.GetSandbox()
		id := types.SandboxID(sb.GetId())
		if id.Node() != n.NodeID() || sb.GetGeneration() != 2 || sb.GetGuestVersion() != "0.6.13" || sb.GetTemplateName() != "base" {
			t.Errorf("sandbox: %v", sb)
		}
		if got := sb.GetEndAt().AsTime().Sub(sb.GetStartedAt().AsTime()); got != 5*time.Minute {
			t.Errorf("expires %v after its start, want 5m", got)
		}
		if l := resp.GetLoad(); l.GetSandboxes() != 1 || l.GetAllocated().GetMemoryBytes() != 256*mib {
			t.Errorf("load: %v", l)
		}
		b := m.init(id)
		if b.AccessToken != types.AccessToken(m.server.secret, id) || b.EnvVars["A"] != "1" || b.EnvVars["LANG"] != "C.UTF-8" || b.SandboxID != string(id) ||
			b.TemplateID != template || b.DefaultUser != "user" || b.Hostname != string(id) {
			t.Errorf("init: %+v", b)
		}
		spec, _ := m.host.Spec(id)
		if spec.RootFS != "/images/"+digestOf("one") || spec.Limits != small() || spec.Args[0] != "/usr/local/bin/cloister-guest" {
			t.Errorf("spec: %+v", spec)
		}
		if !m.net.policy(id).AllowInternet {
			t.Error("the network policy denies internet access")
		}
		synctest.Wait()
		if got := m.server.types(id); got != "created started" {
			t.Errorf("reported: %q", got)
		}
		n.verify()
		if err := n.kill(id); err != nil {
			t.Fatal(err)
		}
		if got := n.state(id); got != "deleted: killed" {
			t.Errorf("state: %s", got)
		}
		if err := n.kill(id); !errors.Is(err, errdefs.ErrNotFound) || codeOf(err) != connect.CodeNotFound {
			t.Errorf("second kill: %v", err)
		}
		synctest.Wait()
		if got := m.server.types(id); got != "created started killed" {
			t.Errorf("reported: %q", got)
		}
		n.verify()
	})
}

func TestCreateNotSecureNoInternetNoTimeout(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create(func(r *agentv1.CreateRequest) { r.Secure, r.AllowInternet, r.Timeout = false, false, nil })
		if b := m.init(id); b.AccessToken != "" {
			t.Error("a token was set")
		}
		if m.net.policy(id).AllowInternet {
			t.Error("the network policy allows internet access")
		}
		time.Sleep(2 * time.Hour) //nolint:forbidigo // the bubble's clock
		if got := n.state(id); got != "running" {
			t.Errorf("state: %s", got)
		}
	})
}

func TestCreateRejectsInvalidRequests(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		for name, c := range map[string]struct {
			change func(*agentv1.CreateRequest)
			code   connect.Code
		}{
			"digest":      {func(r *agentv1.CreateRequest) { r.ImageDigest = "sha256:../.." }, connect.CodeInvalidArgument},
			"no image":    {func(r *agentv1.CreateRequest) { r.ImageDigest = digestOf("two") }, connect.CodeUnavailable},
			"no memory":   {func(r *agentv1.CreateRequest) { r.Resources.MemoryBytes = 0 }, connect.CodeInvalidArgument},
			"no size":     {func(r *agentv1.CreateRequest) { r.Resources = nil }, connect.CodeInvalidArgument},
			"too large":   {func(r *agentv1.CreateRequest) { r.Resources.MilliCpu = 1e12 }, connect.CodeResourceExhausted},
			"timeout":     {func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(-1) }, connect.CodeInvalidArgument},
			"timeout 0":   {func(r *agentv1.CreateRequest) { r.Timeout = durationpb.New(0) }, connect.CodeInvalidArgument},
			"metadata":    {func(r *agentv1.CreateRequest) { r.Metadata["a"] = strings.Repeat("x", 1<<17) }, connect.CodeInvalidArgument},
			"environment": {func(r *agentv1.CreateRequest) { r.Env["a"] = strings.Repeat("x", 1<<21) }, connect.CodeInvalidArgument},
			"key":         {func(r *agentv1.CreateRequest) { r.IdempotencyKey = strings.Repeat("x", 300) }, connect.CodeInvalidArgument},
		} {
			req := request()
			c.change(req)
			if _, err := n.Create(t.Context(), req); codeOf(err) != c.code {
				t.Errorf("%s: %v, want code %v", name, err, c.code)
			}
		}
		n.verify()
	})
}

func TestCreateBeforeRegistration(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.load()
		if _, err := n.Create(t.Context(), request()); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("create: %v", err)
		}
	})
}

func TestAdmissionIsExact(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.opt.Capacity = times(small(), 3)
		n := m.boot()
		var wg sync.WaitGroup
		var mu sync.Mutex
		codes := map[connect.Code]int{}
		for range 20 {
			wg.Go(func() {
				_, err := n.Create(t.Context(), request())
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					codes[0]++
				} else {
					codes[codeOf(err)]++
				}
			})
		}
		wg.Wait()
		if codes[0] != 3 || codes[connect.CodeResourceExhausted] != 17 {
			t.Errorf("results: %v", codes)
		}
		n.verify()
	})
}

func TestFiftyConcurrentCreates(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.MaxStarting = 4
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 8
		m.host.SetLatency(100 * time.Millisecond)
		var mu sync.Mutex
		now, most := 0, 0
		m.host.OnStart(func(engine.Spec) (*engine.Exit, error) {
			mu.Lock()
			now++
			most = max(most, now)
			mu.Unlock()
			time.Sleep(time.Millisecond) //nolint:forbidigo // the bubble's clock
			mu.Lock()
			now--
			mu.Unlock()
			return nil, nil
		})
		n := m.boot()
		var wg sync.WaitGroup
		for range 50 {
			wg.Go(func() { n.create() })
		}
		wg.Wait()
		if most > 4 {
			t.Errorf("%d concurrent starts, want at most 4", most)
		}
		if got := n.jour.Totals(); got.Allocated.Sandboxes-got.Warm.Sandboxes != 50 {
			t.Errorf("journal totals: %+v", got)
		}
		synctest.Wait()
	})
}

func TestQueueIsBounded(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.MaxStarting, m.cfg.MaxWaiting = 1, 2
		m.host.SetLatency(time.Second)
		n := m.boot()
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() { n.create() })
		}
		synctest.Wait()
		if waiting, _ := n.guests.limiter.Waiting(); waiting != 2 {
			t.Errorf("%d creates are queued, want 2", waiting)
		}
		if _, err := n.Create(t.Context(), request()); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("a create beyond the queue: %v", err)
		}
		wg.Wait()
		n.verify()
	})
}

func TestCancelledCreate(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.MaxStarting = 1
		m.host.SetLatency(time.Second)
		n := m.boot()
		for _, after := range []time.Duration{0, time.Millisecond, 500 * time.Millisecond, 1500 * time.Millisecond} {
			ctx, cancel := context.WithTimeout(t.Context(), after)
			var wg sync.WaitGroup
			for range 3 { // one starts, the others wait
				wg.Go(func() {
					if _, err := n.Create(ctx, request()); after < time.Second && codeOf(err) != connect.CodeDeadlineExceeded {
						t.Errorf("cancelled after %v: %v", after, err)
					}
				})
			}
			wg.Wait()
			cancel()
			n.verify()
		}
	})
}

func TestCreateFailures(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(m *testHost)
		want    string
		code    connect.Code
	}{
		"engine": {func(m *testHost) {
			m.host.OnStart(func(engine.Spec) (*engine.Exit, error) { return nil, errdefs.Unavailablef("no sentry today") })
		}, "no sentry today", connect.CodeUnavailable},
		"exits": {func(m *testHost) {
			m.host.OnStart(func(engine.Spec) (*engine.Exit, error) { return &engine.Exit{Code: 3}, nil })
		}, "exited with code 3", connect.CodeUnavailable},
		"network": {func(m *testHost) { m.net.failNext = errdefs.Exhaustedf("no address left") }, "no address left", connect.CodeResourceExhausted},
		"silent":  {func(m *testHost) { m.silent = true }, "did not respond within 30s", connect.CodeUnavailable},
		"sick": {func(m *testHost) {
			m.onGuest(func(types.SandboxID, *http.Request) (int, string) { return 500, "oh" })
		}, "status 500", connect.CodeUnavailable},
		"init": {func(m *testHost) {
			m.onGuest(func(_ types.SandboxID, r *http.Request) (int, string) {
				if r.URL.Path == "/init" {
					return 400, `{"code":400,"message":"bad\u0007 name"}`
				}
				return 0, ""
			})
		}, `rejected the settings: "bad\a name"`, connect.CodeInvalidArgument},
		"endless": {func(m *testHost) {
			m.onGuest(func(_ types.SandboxID, r *http.Request) (int, string) {
				if r.URL.Path == "/init" {
					return 200, strings.Repeat("x", 1<<20)
				}
				return 0, ""
			})
		}, "exceeds 1024 bytes", connect.CodeInternal},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				t := m.t
				c.prepare(m)
				n := m.boot()
				_, err := n.Create(t.Context(), request())
				if err == nil || !strings.Contains(err.Error(), c.want) || codeOf(err) != c.code {
					t.Errorf("create: code %v, %v; want code %v, %q", codeOf(err), err, c.code, c.want)
				}
				synctest.Wait()
				n.verify()
				if got := n.jour.Totals().Sequence; got != 0 {
					t.Errorf("%d changes of a sandbox that was never published", got)
				}
			})
		})
	}
}

func TestIdempotency(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.host.SetLatency(time.Second)
		n := m.boot()
		key := func(r *agentv1.CreateRequest) { r.IdempotencyKey = "k1" }
		ids := make([]types.SandboxID, 10)
		var wg sync.WaitGroup
		for i := range ids {
			wg.Go(func() { ids[i] = n.create(key) })
		}
		wg.Wait()
		for _, id := range ids {
			if id != ids[0] {
				t.Errorf("created %s and %s", ids[0], id)
			}
		}
		n.down()
		n = m.boot()
		if id := n.create(key); id != ids[0] {
			t.Errorf("after a restart: created %s again", id)
		}
		if err := n.kill(ids[0]); err != nil {
			t.Fatal(err)
		}
		req := request()
		key(req)
		if _, err := n.Create(t.Context(), req); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("create with the key of a stopped sandbox: %v", err)
		}

		// A failed or canceled create does not consume its key, and a waiting create takes over.
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		req.IdempotencyKey = "k2"
		wg.Go(func() {
			if _, err := n.Create(ctx, req); err == nil {
				t.Error("the cancelled create succeeded")
			}
		})
		wg.Go(func() {
			time.Sleep(time.Millisecond) //nolint:forbidigo // the bubble's clock
			n.create(func(r *agentv1.CreateRequest) { r.IdempotencyKey = "k2" })
		})
		wg.Wait()
		n.verify()
	})
}

// TestCreateRetriesKilledGuest kills guests before they respond, as happens when many start concurrently.
func TestCreateRetriesKilledGuest(t *testing.T) {
	for deaths, want := range map[int]error{2: nil, 3: errdefs.ErrUnavailable} {
		bubble(t, func(m *testHost) {
			n := m.boot()
			starts := 0
			m.host.OnStart(func(engine.Spec) (*engine.Exit, error) {
				if starts++; starts > deaths {
					return nil, nil
				}
				return &engine.Exit{Code: 137, Reason: "its first process exited with code 137"}, nil
			})
			if _, err := n.Create(m.t.Context(), request()); !errors.Is(err, want) {
				m.t.Errorf("killed %d times: %v; want %v", deaths, err, want)
			}
			synctest.Wait()
			n.verify()
		})
	}
}
