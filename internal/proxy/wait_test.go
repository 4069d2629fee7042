package proxy

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// wakeable is a paused sandbox that traffic may resume.
func wakeable() types.Route {
	return types.Route{State: types.StatePaused, Generation: 2, AutoResume: true}
}

// awaitWaiting returns once n requests wait.
func (r *rig) awaitWaiting(t *testing.T, n int) {
	t.Helper()
	for testutil.ToFloat64(r.proxy.metrics.waiting) != float64(n) {
		if t.Context().Err() != nil {
			t.Fatal("timed out waiting for requests to block")
		}
		<-time.After(time.Millisecond)
	}
}

// TestWait checks that requests wait until a sandbox in a transitional state is running.
func TestWait(t *testing.T) {
	for _, state := range []types.SandboxState{types.StateCreating, types.StatePausing, types.StateResuming, types.StateMigrating} {
		t.Run(string(state), func(t *testing.T) {
			r := newRig(t, nil)
			r.listen(t, testID, 8000, echoRequestLine("here"))
			r.set(testID, types.Route{State: state, Generation: 2})
			out := send(client(t), r.request(t, http.MethodPost, "/", strings.NewReader("x"), toGuest("8000")...))
			r.awaitWaiting(t, 1)
			r.set(testID, types.Route{State: types.StateRunning, Generation: 3})
			if got := <-out; got.status != http.StatusOK {
				t.Errorf("%+v", got)
			}
		})
	}
}

// TestWaitFailsIfSandboxDoesNotRun checks the error that a waiting request gets in each final state.
func TestWaitFailsIfSandboxDoesNotRun(t *testing.T) {
	tests := []struct {
		name string
		then types.Route
		want wireFailure
	}{
		{"paused without auto-resume", types.Route{State: types.StatePaused, Generation: 3}, wireFailure{string(testID), "The sandbox was not found: it is paused", 0, 502}},
		{"killed", types.Route{State: types.StateDeleted, Generation: 3}, wireFailure{string(testID), "The sandbox was not found", 0, 502}},
		{"lost", types.Route{State: types.StateLost, Reason: "node b does not answer"}, wireFailure{string(testID), "The sandbox was not found: it was lost: node b does not answer", 0, 502}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, nil)
			r.set(testID, types.Route{State: types.StatePausing, Generation: 2})
			out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
			r.awaitWaiting(t, 1)
			r.set(testID, tt.then)
			r.proxy.Changed(types.Route{ID: testID, State: tt.then.State}) // as the route table does
			if diff := cmp.Diff(tt.want, failureOf(t, (<-out).body)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestWaitFailsIfNodeIsDown(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{Node: "aaaaaa", State: types.StatePausing, Generation: 2})
	out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	r.awaitWaiting(t, 1)
	r.proxy.NodeDown("aaaaaa")
	want := wireFailure{string(testID), "The sandbox cannot be reached now, but may return. It is lost (cause: node_down): its node is not responding", 0, http.StatusServiceUnavailable}
	if diff := cmp.Diff(want, failureOf(t, (<-out).body)); diff != "" {
		t.Error(diff)
	}
}

// TestWaitShutdown checks that a waiting request does not delay shutdown.
func TestWaitShutdown(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{State: types.StatePausing, Generation: 2})
	out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	r.awaitWaiting(t, 1)
	if err := r.stop(); err != nil {
		t.Error(err)
	}
	if got := <-out; got.status != http.StatusServiceUnavailable {
		t.Errorf("%+v", got)
	}
}

// TestWakeOnce checks that 1,000 concurrent requests resume a paused sandbox only once.
func TestWakeOnce(t *testing.T) {
	r := newRig(t, nil)
	r.listen(t, testID, 8000, echoRequestLine("awake"))
	r.set(testID, wakeable())
	all := make(chan struct{})
	r.onWake = func(context.Context, types.SandboxID) (types.Route, error) {
		<-all
		now := types.Route{State: types.StateRunning, Generation: 3}
		r.set(testID, now)
		now.ID = testID
		return now, nil
	}
	const n = 1000
	var wait sync.WaitGroup
	var ok atomic.Int64
	c := client(t)
	for range n {
		req := r.request(t, http.MethodGet, "/", nil, toGuest("8000")...)
		wait.Go(func() {
			res, err := c.Do(req)
			if err != nil {
				t.Error(err)
				return
			}
			_, _ = io.Copy(io.Discard, res.Body)
			_ = res.Body.Close()
			if res.StatusCode == http.StatusOK {
				ok.Add(1)
			}
		})
	}
	r.awaitWaiting(t, n)
	if open := r.proxy.Activities(time.Time{}); len(open) != 1 || open[0].Open != n {
		t.Errorf("activity while they wait: %v", open)
	}
	close(all)
	wait.Wait()
	if ok.Load() != n || r.wakes.Load() != 1 {
		t.Errorf("%d of %d succeeded with %d wakes, want all with 1", ok.Load(), n, r.wakes.Load())
	}
}

// TestNoWakeAfterResume resumes a sandbox just after a request has seen it paused.
func TestNoWakeAfterResume(t *testing.T) {
	r := newRig(t, nil)
	r.listen(t, testID, 8000, echoRequestLine("awake"))
	r.set(testID, wakeable())
	r.onRoute = sync.OnceFunc(func() { r.set(testID, types.Route{State: types.StateRunning, Generation: 3}) })
	if res, _ := r.get(t, "/", toGuest("8000")...); res.StatusCode != http.StatusOK || r.wakes.Load() != 0 {
		t.Errorf("status %d after %d wakes, want 200 after none", res.StatusCode, r.wakes.Load())
	}
}

// TestWakeFails checks the response when a paused sandbox cannot be resumed.
func TestWakeFails(t *testing.T) {
	tests := []struct {
		name string
		err  error
		want wireFailure
	}{
		{"auto-resume rejected", errdefs.Conflictf("no"), wireFailure{string(testID), "The sandbox cannot be resumed", 0, 409}},
		{"killed", errdefs.NotFoundf("no"), wireFailure{string(testID), "The sandbox was not found", 0, 502}},
		{"no capacity", errdefs.Exhaustedf("no"), wireFailure{string(testID), "The sandbox is paused, and the cluster has no capacity to resume it. Try again in a moment.", 0, 503}},
		{"no server", errdefs.Unavailablef("no"), wireFailure{string(testID), "The sandbox cannot be reached now. Try again in a moment.", 0, 503}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, nil)
			r.set(testID, wakeable())
			r.onWake = func(context.Context, types.SandboxID) (types.Route, error) { return types.Route{}, tt.err }
			res, body := r.get(t, "/", toGuest("8000")...)
			if diff := cmp.Diff(tt.want, failureOf(t, body)); diff != "" || res.StatusCode != tt.want.Code {
				t.Errorf("%d\n%s", res.StatusCode, diff)
			}
			if retry := res.Header.Get("Retry-After"); (retry != "") != (res.StatusCode == http.StatusServiceUnavailable) {
				t.Errorf("Retry-After %q", retry)
			}
		})
	}
}

// TestWakeIsRejected has each resume fail for good. The request must not retry until its timeout, and only the agent's client learns why.
func TestWakeIsRejected(t *testing.T) {
	for port, want := range map[string]string{"49983": "The sandbox cannot be resumed: a file was replaced", "8000": "The sandbox cannot be resumed"} {
		r, route := newRig(t, nil), wakeable()
		r.set(testID, route)
		r.onWake = func(context.Context, types.SandboxID) (types.Route, error) {
			route.Generation += 2 // resuming, and paused again
			r.set(testID, route)
			return types.Route{}, errdefs.Conflictf("a file was replaced")
		}
		if res, body := r.get(t, "/files", toGuest(port)...); res.StatusCode != http.StatusConflict || failureOf(t, body).Message != want {
			t.Errorf("port %s: %d %s; want 409 %q", port, res.StatusCode, body, want)
		}
	}
}

// TestWaitTimeoutSpansStates checks that one timeout covers all the states that a sandbox passes through.
func TestWaitTimeoutSpansStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster()
		w.set(testID, types.Route{State: types.StatePausing, Generation: 2})
		p, err := New(Config{Router: w, Dialer: w})
		if err != nil {
			t.Fatal(err)
		}
		w.onWake = func(ctx context.Context, _ types.SandboxID) (types.Route, error) {
			<-ctx.Done()
			return types.Route{}, ctx.Err()
		}
		time.AfterFunc(20*time.Second, func() { w.set(testID, wakeable()) })
		begun := time.Now()
		route, err := w.Route(t.Context(), testID)
		if err != nil {
			t.Fatal(err)
		}
		_, fail := p.forwarder.waits.serving(t.Context(), destination{target: target{id: testID}, route: route})
		if fail == nil || fail.status != http.StatusServiceUnavailable || time.Since(begun) != defaultWaitTimeout {
			t.Errorf("%+v after %s", fail, time.Since(begun))
		}
		synctest.Wait()
		if len(w.routes) != 1 {
			t.Errorf("left behind: %v", w.routes)
		}
	})
}

// TestWakeCanceledByLastWaiter checks that a wake continues until its last waiter cancels.
func TestWakeCanceledByLastWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster()
		w.set(testID, wakeable())
		p, err := New(Config{Router: w, Dialer: w})
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan struct{})
		w.onWake = func(ctx context.Context, _ types.SandboxID) (types.Route, error) {
			<-ctx.Done()
			close(ended)
			return types.Route{}, ctx.Err()
		}
		var wait sync.WaitGroup
		var leave []context.CancelFunc
		for range 3 {
			ctx, cancel := context.WithCancel(t.Context())
			leave = append(leave, cancel)
			wait.Go(func() { _, _ = p.forwarder.waits.wake(ctx, testID) })
		}
		synctest.Wait()
		for i, cancel := range leave {
			select {
			case <-ended:
				t.Fatalf("wake was canceled after only %d of 3 waiters left", i)
			default:
			}
			cancel()
			synctest.Wait()
		}
		wait.Wait()
		<-ended
	})
}
