package hosts_test

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// These are the idle timeouts in TestFleetLeaders. idleSeconds is shorter than the lease of a dead leader, so the timeout expires while no
// server leads. shortSeconds is for a sandbox that is created while a leader exists.
const (
	idleSeconds  = 8
	shortSeconds = 3
)

// TestFleetLeaders twice kills the server that expires sandboxes. It also kills one of three proxies and partitions another. Sandboxes that
// are in use through any proxy must keep running. Each idle sandbox must be paused exactly once and not early, and concurrent requests must
// resume it exactly once.
func TestFleetLeaders(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Proxies: 3, Programs: []string{workloadDir}})
	whole, killed, cut := c.Proxies[0], c.Proxies[1], c.Proxies[2]
	l := leaders{Cluster: c}
	working := func() string { // each is put to use before the next is created, or a busy host would let it become idle
		id := l.idle(t, idleSeconds)
		work(t, c, whole, id)
		return id
	}
	streamed := working()
	open := []*stream{streamFrom(t, whole, streamed)}
	streamedByCut := working()
	open = append(open, streamFrom(t, cut, streamedByCut))
	asked := working()
	asking := l.askNowAndThen(t, asked, whole, cut)
	unused := []string{l.idle(t, idleSeconds), l.idle(t, idleSeconds), l.idle(t, idleSeconds)}
	ends, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: idleSeconds})
	if err != nil {
		t.Fatal(err)
	}

	l.nextLeader(t)
	killed.Kill()
	c.Lab.Partition(cut, c.Server)
	l.nextLeader(t)
	c.Lab.Heal()
	killed.Again()
	for _, p := range c.Proxies {
		c.Wait(p.Name+" to be followed", func(ctx context.Context) bool { return proxyOf(ctx, c, p).State == "ready" })
	}
	unused = append(unused, l.idle(t, shortSeconds))

	for _, id := range unused {
		c.Wait("the idle sandboxes to be paused", func(ctx context.Context) bool { return state(ctx, c.Server, id) == "paused" })
		if got := l.once(t, id, "paused"); got.Before(l.due[id]) {
			t.Errorf("sandbox %s was paused at %s, before its deadline %s", id, got, l.due[id])
		}
	}
	c.Wait("the sandboxes with a fixed deadline to expire", func(ctx context.Context) bool { return state(ctx, c.Server, ends.ID) != "running" })
	if got := l.once(t, ends.ID, "timed_out"); got.Before(ends.EndAt) {
		t.Errorf("sandbox %s expired at %s, before its deadline %s", ends.ID, got, ends.EndAt)
	}
	for _, id := range []string{streamed, streamedByCut, asked} {
		if n := l.count(t, id, "paused"); n != 0 || state(t.Context(), c.Server, id) != "running" {
			t.Errorf("sandbox %s, which is in use, was paused %d times and is %s", id, n, state(t.Context(), c.Server, id))
		}
	}
	for _, s := range open {
		s.check(t)
	}
	if err := asking(); err != nil {
		t.Error(err)
	}
	for _, id := range unused {
		l.wake(t, id)
		l.once(t, id, "resumed")
	}
}

// leaders is a cluster whose server is killed repeatedly.
type leaders struct {
	*harness.Cluster
	// due is the earliest time at which each sandbox may be paused.
	due map[string]time.Time
}

// idle creates a sandbox that is paused after an idle timeout.
func (l *leaders) idle(t *testing.T, seconds int64) string {
	t.Helper()
	s, err := l.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{
		TimeoutSeconds: seconds, AutoPause: true, AutoResume: true, IdleTimeout: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	if l.due == nil {
		l.due = make(map[string]time.Time)
	}
	l.due[s.ID] = s.StartedAt.Add(time.Duration(seconds) * time.Second)
	return s.ID
}

// nextLeader kills the server and waits until it leads again.
func (l *leaders) nextLeader(t *testing.T) {
	t.Helper()
	l.Server.Signal(syscall.SIGKILL)
	l.Server.Again()
	l.Wait("a leader", func(ctx context.Context) bool { return metric(ctx, l.Server, "cloister_lifecycle_leading") == 1 })
}

// askNowAndThen sends occasional requests to a sandbox, through the proxies in rotation. The returned function stops it and returns any
// error.
func (l *leaders) askNowAndThen(t *testing.T, id string, proxies ...*harness.Machine) func() error {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var done sync.WaitGroup
	var failed atomic.Pointer[error]
	done.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if _, err := ask(ctx, proxies[i%len(proxies)], id, "/ok"); err != nil && ctx.Err() == nil {
				failed.CompareAndSwap(nil, &err)
			}
			pause(ctx, time.Second)
		}
	})
	end := func() error {
		cancel()
		done.Wait()
		if err := failed.Load(); err != nil {
			return *err
		}
		return nil
	}
	t.Cleanup(func() { _ = end() })
	return end
}

// wake sends a request through every proxy concurrently.
func (l *leaders) wake(t *testing.T, id string) {
	t.Helper()
	s, err := l.Client().GetSandbox(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	var asking sync.WaitGroup
	for _, p := range l.Proxies {
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
			defer cancel()
			began := time.Now()
			if err := askAgent(ctx, p, id, s.AccessToken); err != nil {
				t.Errorf("first request to %s through %s: %v after %s", id, p.Name, err, time.Since(began))
			}
		})
	}
	asking.Wait()
}

func (l *leaders) events(t *testing.T, id, kind string) []client.Event {
	t.Helper()
	all, err := l.Client().ListEvents(t.Context(), client.ListEventsOptions{SandboxID: id, Type: kind})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func (l *leaders) count(t *testing.T, id, kind string) int {
	t.Helper()
	return len(l.events(t, id, kind))
}

// once checks that a sandbox has exactly one event of a kind, and returns the event's time.
func (l *leaders) once(t *testing.T, id, kind string) time.Time {
	t.Helper()
	l.Wait(kind+" to be in the history", func(context.Context) bool { return l.count(t, id, kind) > 0 })
	all := l.events(t, id, kind)
	if len(all) != 1 {
		t.Errorf("sandbox %s was %s %d times; want once", id, kind, len(all))
	}
	return all[0].Time
}
