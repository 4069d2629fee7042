package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// TestForksDoNotInvalidatePool creates forks, which have their source's template and name. They must not make the template's pool stale.
func TestForksDoNotInvalidatePool(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		n := m.boot()
		id := n.create()
		full := func() bool { ready, _ := n.pools.Count(); return ready == 2 }
		n.eventually("the pool is filled", full)
		_, err := n.save(id, "fork-1", kindMemory)
		m.check(err)
		n.create(func(r *agentv1.CreateRequest) { r.CheckpointId = "fork-1" })
		advanceClock(time.Minute)
		if !full() {
			ready, _ := n.pools.Count()
			m.t.Errorf("%d warm sandboxes of the template after a fork; want 2", ready)
		}
		n.verify()
	})
}

// started is a node with a checkpoint "build-1" of a template's start command, for which it keeps warm sandboxes.
func started(m *testHost) *node {
	t := m.t
	m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
	n := m.boot()
	m.requireTokens()
	in, err := n.creator.admitBuild(t.Context(), "build-1", digestOf("one"), small(), "")
	m.check(err)
	g, err := n.guests.boot(t.Context(), in)
	m.check(err)
	g.close()
	m.put(in.id, "server", "files")
	advanceClock(time.Hour) // the reconcile loop leaves it to the build
	man, err := n.saver.saveCheckpoint(t.Context(), in, "build-1", engine.SaveSpec{Kind: engine.SaveMemory})
	m.check(err)
	if man.SandboxID != "" || man.Pause {
		t.Errorf("manifest %+v; want that of a template, not of a sandbox", man)
	}
	n.guests.abandon(t.Context(), in)
	return n
}

// warmFrom counts the warm sandboxes that were restored from a checkpoint.
func (n *node) warmFrom(checkpoint string) (ready int) {
	for _, in := range n.instances() {
		if r := in.record(); r.Warm && r.Ready && r.Source == checkpoint {
			ready++
		}
	}
	return ready
}

func TestWarmPoolOfStartCommand(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := started(m)
		n.create(from("build-1"))
		n.eventually("the pool is filled", func() bool { return n.warmFrom("build-1") == 2 })
		before := m.guests()
		id := n.create(from("build-1"))
		if !slices.Contains(before, id) {
			t.Errorf("sandbox %s was started; want one of the warm ones, %v", id, before)
		}
		if got := m.guestContents(id); got != "server/files" {
			t.Errorf("guest contents: %q; want the start command's state", got)
		}
		if got, want := m.init(id).AccessToken, types.AccessToken(m.server.secret, id); got != want {
			t.Errorf("its agent has the token %q; want its own, %q", got, want)
		}
		n.down()
		n = m.boot()
		synctest.Wait()
		if got := n.warmFrom("build-1"); got < 1 {
			t.Errorf("%d warm sandboxes after a restart of the node; want those from before", got)
		}
		n.verify()
	})
}

// TestWarmPoolOfSnapshot checks that a snapshot gets warm sandboxes only under repeated demand, and that they are deleted with it.
func TestWarmPoolOfSnapshot(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := started(m)
		_, err := n.save(n.create(from("build-1")), "snap", kindMemory)
		m.check(err)
		n.create(from("snap"))
		advanceClock(time.Second)
		if got := n.warmFrom("snap"); got != 0 {
			t.Errorf("%d warm sandboxes after one fork; want none", got)
		}
		for range 4 {
			n.create(from("snap"))
		}
		n.eventually("warm sandboxes", func() bool { return n.warmFrom("snap") > 0 })
		fork := n.create(from("snap"))
		if got := m.init(fork).AccessToken; got != types.AccessToken(m.server.secret, fork) || n.state(fork) != "running" {
			t.Errorf("a fork that was warm is %s, with the token %q; want it running with its own", n.state(fork), got)
		}
		for _, c := range []string{"build-1", "snap"} {
			_, err := n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: c})
			m.check(err)
		}
		n.eventually("all warm sandboxes to be released", func() bool { ready, filling := n.pools.Count(); return ready+filling == 0 })
		synctest.Wait()
		n.verify()
	})
}

// TestRemovedTemplateStopsPool checks that the pool of a deleted template stops retrying, even after a restart.
func TestRemovedTemplateStopsPool(t *testing.T) {
	for name, c := range map[string]struct{ before, after bool }{
		"at once": {}, "before a restart": {after: true}, "after a restart": {before: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				t := m.t
				var log strings.Builder
				var mu sync.Mutex
				m.logger = slog.New(slog.NewTextHandler(writerFunc(func(p []byte) (int, error) {
					mu.Lock()
					defer mu.Unlock()
					return log.Write(p)
				}), &slog.HandlerOptions{Level: slog.LevelWarn}))
				m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
				n := m.boot()
				n.build(template, "two")
				synctest.Wait()
				id := n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digestOf("two") })
				n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 2 })
				m.check(n.kill(id))
				if c.before {
					advanceClock(15 * time.Minute) // now only the warm sandboxes show what was requested
					n.down()
					n = m.boot()
				}
				_, err := n.RemoveTemplate(t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: template, ImageDigest: digestOf("two")})
				m.check(err)
				advanceClock(time.Minute)
				if c.after {
					n.down()
					n = m.boot()
				}
				advanceClock(30 * time.Minute)
				mu.Lock()
				defer mu.Unlock()
				if log.String() != "" {
					t.Errorf("logged:\n%.1000s", log.String())
				}
				if _, err := m.images.Path(digestOf("two")); err == nil {
					t.Error("the unused image was not deleted")
				}
				n.verify()
			})
		})
	}
}

func TestWarmClaim(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		m.host.SetLatency(50 * time.Millisecond)
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, filling := n.pools.Count(); return ready >= 2 && filling == 0 })
		m.mu.Lock()
		before := m.dials
		m.mu.Unlock()
		began := time.Now()
		id := n.create(func(r *agentv1.CreateRequest) { r.AllowInternet = false })
		if took := time.Since(began); took != 0 {
			t.Errorf("a claim took %v", took)
		}
		m.mu.Lock()
		if m.dials != before {
			t.Errorf("a claim opened %d connections, want it to reuse the existing one", m.dials-before)
		}
		m.mu.Unlock()
		if b := m.init(id); b.AccessToken != types.AccessToken(m.server.secret, id) || b.TemplateID != template {
			t.Errorf("init: %+v", b)
		}
		if m.net.policy(id).AllowInternet {
			t.Error("the claimed sandbox has internet")
		}
		synctest.Wait()
		if got := m.server.types(id); got != "created started" {
			t.Errorf("reported: %q", got)
		}
		// Another size needs a cold start.
		began = time.Now()
		n.create(func(r *agentv1.CreateRequest) { r.Resources.MilliCpu = 600 })
		if took := time.Since(began); took < 50*time.Millisecond {
			t.Errorf("another size took %v", took)
		}
	})
}

func TestWarmClaimOfDeadSandbox(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 2
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 2 })
		var refused types.SandboxID
		m.onGuest(func(id types.SandboxID, r *http.Request) (int, string) {
			if r.URL.Path == "/init" && (refused == "" || refused == id) {
				refused = id
				return 500, "broken"
			}
			return 0, ""
		})
		id := n.create()
		if id == refused {
			t.Error("the create claimed the broken warm sandbox")
		}
		for _, in := range n.instances() { // the pool's last sandbox exits
			if r := in.record(); r.Warm {
				if err := m.host.Crash(in.id); err != nil {
					t.Fatal(err)
				}
			}
		}
		n.create()
		synctest.Wait()
		time.Sleep(time.Second) //nolint:forbidigo // the bubble's clock
		synctest.Wait()
		n.verify()
		if got := m.server.types(refused); got != "" {
			t.Errorf("events reported for the broken sandbox: %q", got)
		}
	})
}

func TestCreatesEvictWarmSandboxes(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.opt.Capacity = times(small(), 5)
		m.cfg.WarmMin, m.cfg.WarmMax = 4, 4
		m.host.SetLatency(50 * time.Millisecond)
		n := m.boot()
		n.create()
		n.eventually("the ledger is full", func() bool { return n.jour.Totals().Warm.Sandboxes == 4 })
		if l := m.server.lastLoad(); l.GetAllocated().GetMemoryBytes() != 256*mib {
			t.Errorf("the reported load counts warm ones: %v", l)
		}
		// Use another image, so that none can be claimed. Each create must evict a warm sandbox, ready or starting.
		m.images.add("two")
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digestOf("two"); r.TemplateId = "other" })
			})
		}
		wg.Wait()
		if _, err := n.Create(t.Context(), request()); !errors.Is(err, errdefs.ErrExhausted) {
			t.Errorf("create beyond capacity: %v", err)
		}
		synctest.Wait()
		n.verify()
		if l := n.jour.Totals(); l.Warm.Sandboxes != 0 || l.Allocated.Sandboxes != 5 {
			t.Errorf("journal totals: %+v", l)
		}
	})
}

func TestPoolFollowsTheTemplate(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		n := m.boot()
		n.create()
		warm := func(image string) int {
			count := 0
			for _, in := range n.instances() {
				if r := in.record(); r.Warm && r.Ready && r.ImageDigest == digestOf(image) {
					count++
				}
			}
			return count
		}
		n.eventually("the pool is filled", func() bool { return warm("one") == 2 })
		if _, err := n.Build(t.Context(), &agentv1.BuildRequest{TemplateId: template, Sources: []string{"two"}}); err != nil {
			t.Fatal(err)
		}
		n.eventually("the old image's sandboxes to be released", func() bool { return warm("one") == 0 })
		n.create(func(r *agentv1.CreateRequest) { r.ImageDigest = digestOf("two") })
		n.eventually("the new image's sandboxes to be created", func() bool { return warm("two") == 2 })
		if _, err := n.RemoveTemplate(t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: template, ImageDigest: digestOf("two")}); err != nil {
			t.Fatal(err)
		}
		n.eventually("all warm sandboxes to be released", func() bool { return warm("two") == 0 })
		synctest.Wait()
		n.verify()
	})
}

func TestPoolUnderPressure(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		var mu sync.Mutex
		pressure := false
		m.cfg.MemoryPressure = func() bool { mu.Lock(); defer mu.Unlock(); return pressure }
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 8
		n := m.boot()
		for range 6 {
			n.create()
		}
		size := func() int { ready, _ := n.pools.Count(); return ready }
		n.eventually("the pool follows demand", func() bool { return size() >= 4 })
		time.Sleep(5 * time.Minute) //nolint:forbidigo // the bubble's clock
		synctest.Wait()
		if size() != 1 {
			t.Errorf("%d are warm long after the last demand, want 1", size())
		}
		n.create()
		mu.Lock()
		pressure = true
		mu.Unlock()
		time.Sleep(10 * time.Second) //nolint:forbidigo // the bubble's clock
		synctest.Wait()
		if size() != 0 {
			t.Errorf("%d are warm under pressure", size())
		}
		n.verify()
	})
}

func TestWarmSandboxPolicyAndVisibility(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 1
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 1 })
		for _, in := range n.instances() {
			if r := in.record(); r.Warm && m.net.policy(in.id) != (guestnet.Policy{}) {
				t.Errorf("policy of a warm sandbox: %+v", m.net.policy(in.id))
			} else if r.Warm && n.state(in.id) != fmt.Sprintf("sandbox %s is not on node %s", in.id, n.node) {
				t.Errorf("a warm sandbox is visible through Get: %s", n.state(in.id))
			}
		}
	})
}

// TestClaimSendsOnlyNewSettings checks that a warm sandbox gets its identity before the claim, and that the claim does not resend it.
func TestClaimSendsOnlyNewSettings(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		m.cfg.WarmMin, m.cfg.WarmMax = 1, 1
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 1 })
		said := map[types.SandboxID]initBody{}
		m.onGuest(func(id types.SandboxID, r *http.Request) (int, string) {
			if _, known := said[id]; r.URL.Path == "/init" && !known {
				var b initBody
				if err := json.NewDecoder(r.Body).Decode(&b); err != nil {
					return http.StatusBadRequest, err.Error()
				}
				said[id] = b
				return http.StatusNoContent, ""
			}
			return 0, ""
		})
		heard := m.init(n.instancesWarm()[0])
		id := n.create()
		if heard.SandboxID != string(id) || heard.Hostname != string(id) || heard.TemplateID != template || heard.AccessToken != "" || heard.EnvVars != nil {
			t.Errorf("before the claim it received %+v; want only its identity", heard)
		}
		m.onGuest(nil) // the pool is being refilled
		if b := said[id]; b.SandboxID != "" || b.Hostname != "" || b.TemplateID != "" || b.AccessToken == "" || b.DefaultUser != "user" {
			t.Errorf("the claim sent %+v; want only the caller's settings", b)
		}
	})
}

// TestFailedWarmSandboxClosesConnection relies on the bubble to detect a goroutine that still serves a connection.
func TestFailedWarmSandboxClosesConnection(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.onGuest(func(_ types.SandboxID, r *http.Request) (int, string) {
			if r.URL.Path == "/init" {
				return http.StatusInternalServerError, "no"
			}
			return 0, ""
		})
		if _, err := m.boot().pools.createWarm(m.t.Context(), poolKey{Digest: digestOf("one"), Size: small()}); err == nil {
			m.t.Error("createWarm succeeded although the guest agent rejected /init")
		}
	})
}

// instancesWarm returns the warm sandboxes.
func (n *node) instancesWarm() (ids []types.SandboxID) {
	for _, in := range n.instances() {
		if in.record().Warm {
			ids = append(ids, in.id)
		}
	}
	return ids
}

func TestBootWithServicesClaimsNoWarmSandbox(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 2, 4
		n := m.boot()
		n.create()
		n.eventually("the pool is filled", func() bool { ready, _ := n.pools.Count(); return ready == 2 })
		warm, settings := m.guests(), &agentv1.GuestSettings{Env: map[string]string{"CLOISTER_SERVICES": "auto"}}
		if id := n.create(func(r *agentv1.CreateRequest) { r.Guest = settings }); slices.Contains(warm, id) {
			m.t.Error("the services had to start within the timeout of a claim")
		}
	})
}

func TestPoolWithoutAMinimumShrinks(t *testing.T) {
	bubble(t, func(m *testHost) {
		m.cfg.WarmMin, m.cfg.WarmMax = 0, 8
		n := m.boot()
		n.create()
		elapse(4 * time.Minute)
		if ready, _ := n.pools.Count(); ready != 1 {
			m.t.Errorf("%d warm sandboxes long after a single create; want 1", ready)
		}
	})
}
