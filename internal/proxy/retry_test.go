package proxy

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestMigrationBeforeResponse migrates a sandbox with requests in flight. Idempotent requests are retried on the new node; others fail.
func TestMigrationBeforeResponse(t *testing.T) {
	tests := []struct {
		method, body string
		want         int
	}{
		{http.MethodGet, "", http.StatusTeapot},
		{http.MethodDelete, "", http.StatusTeapot},
		{http.MethodPost, "", http.StatusServiceUnavailable},
		{http.MethodPost, "body", http.StatusServiceUnavailable},
	}
	for _, tt := range tests {
		t.Run(tt.method+" "+tt.body, func(t *testing.T) {
			r := newRig(t, nil)
			entered := make(chan struct{}, 1)
			r.listen(t, testID, 8000, hangingHandler(entered))
			var body io.Reader
			if tt.body != "" {
				body = strings.NewReader(tt.body)
			}
			out := send(client(t), r.request(t, tt.method, "/", body, toGuest("8000")...))
			<-entered
			r.end(testID, types.StateMigrating, "")
			r.listen(t, testID, 8000, teapot())
			r.set(testID, types.Route{Node: "bbbbbb", State: types.StateRunning, Generation: 7})
			if got := <-out; got.status != tt.want {
				t.Errorf("%+v, want %d", got, tt.want)
			}
		})
	}
}

func teapot() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		_, _ = io.Copy(io.Discard, q.Body)
		w.WriteHeader(http.StatusTeapot)
	})
}

// TestDialRejectedBeforeRouteUpdate covers a node that rejects the dial before the router sees the state change. Nothing has been sent, so
// any request can wait and retry.
func TestDialRejectedBeforeRouteUpdate(t *testing.T) {
	tests := []struct {
		name string
		err  error
		then []types.Route
	}{
		{"paused and resumed", errdefs.Conflictf("sandbox is paused"), []types.Route{{State: types.StatePausing, Generation: 2}, {State: types.StateRunning, Generation: 4}}},
		{"moved", errdefs.NotFoundf("sandbox is not here"), []types.Route{{Node: "bbbbbb", State: types.StateRunning, Generation: 3}}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t, nil)
			r.listen(t, testID, 8000, teapot())
			r.dialErr = tt.err
			r.onDial = func() {
				r.onDial, r.dialErr = nil, nil
				for _, route := range tt.then {
					r.set(testID, route)
				}
			}
			res, _ := do(t, client(t), r.request(t, http.MethodPost, "/", strings.NewReader("body"), toGuest("8000")...))
			if res.StatusCode != http.StatusTeapot {
				t.Errorf("status %d, want the guest's response after the retry", res.StatusCode)
			}
		})
	}
}

// TestDialRetriedWithoutRouteUpdate checks that a rejected dial is retried even if the route never changes.
func TestDialRetriedWithoutRouteUpdate(t *testing.T) {
	r := newRig(t, nil)
	r.listen(t, testID, 8000, teapot())
	r.dialErr = errdefs.Conflictf("sandbox is pausing")
	r.onDial = func() { r.onDial, r.dialErr = nil, nil }
	if res, _ := r.get(t, "/", toGuest("8000")...); res.StatusCode != http.StatusTeapot {
		t.Errorf("%d", res.StatusCode)
	}
}

// TestRequestWaitsForSave checks that the wait timeout does not apply while the node saves the sandbox for a fork or a snapshot.
func TestRequestWaitsForSave(t *testing.T) {
	r := newRig(t, func(c *Config) { c.WaitTimeout = time.Millisecond })
	r.listen(t, testID, 8000, teapot())
	r.dialErr = errors.Join(errdefs.ErrConflict, errdefs.ErrSaving)
	r.onDial = func() {
		if r.dials.Load() == 3 {
			r.dialErr = nil
		}
	}
	if res, _ := do(t, client(t), r.request(t, http.MethodPost, "/", strings.NewReader("body"), toGuest("8000")...)); res.StatusCode != http.StatusTeapot {
		t.Errorf("status %d, want the guest's response after the save", res.StatusCode)
	}
}

// TestNodeUnreachable checks that an unreachable node is not reported as a closed port.
func TestNodeUnreachable(t *testing.T) {
	r := newRig(t, nil)
	r.dialErr = errdefs.Unavailablef("node b is not connected")
	res, body := r.get(t, "/", toGuest("8000")...)
	want := wireFailure{string(testID), "The sandbox cannot be reached now. Try again in a moment.", 0, http.StatusServiceUnavailable}
	if diff := cmp.Diff(want, failureOf(t, body)); diff != "" || res.StatusCode != want.Code {
		t.Errorf("%d\n%s", res.StatusCode, diff)
	}
}

// TestRouteChangeClosesConnections checks that a migration closes idle connections immediately and active ones when their request
// completes.
func TestRouteChangeClosesConnections(t *testing.T) {
	r := newRig(t, nil)
	release := make(chan struct{})
	states := make(chan http.ConnState, 100)
	srv := r.listenWith(t, testID, 8000, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/slow" {
			<-release
		}
	}), func(_ net.Conn, s http.ConnState) { states <- s })
	defer srv.Close()
	c := client(t)
	out := send(c, r.request(t, http.MethodGet, "/slow", nil, toGuest("8000")...))
	for s := range states {
		if s == http.StateActive {
			break
		}
	}
	do(t, c, r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	r.proxy.Changed(types.Route{ID: testID, State: types.StateMigrating, Generation: 2})
	closed := func() {
		t.Helper()
		for s := range states {
			if s == http.StateClosed {
				return
			}
		}
	}
	closed()
	close(release)
	if got := <-out; got.status != http.StatusOK {
		t.Errorf("the open request: %+v", got)
	}
	closed()
}

// TestLostSandboxAbortsRequests checks that an open request fails immediately when its sandbox or node is lost.
func TestLostSandboxAbortsRequests(t *testing.T) {
	cuts := map[string]func(p *Proxy){
		"sandbox": func(p *Proxy) { p.Changed(types.Route{ID: testID, State: types.StateLost}) },
		"node":    func(p *Proxy) { p.NodeDown("aaaaaa") },
	}
	for name, cut := range cuts {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.set(testID, types.Route{Node: "aaaaaa", State: types.StateRunning, Generation: 1})
			entered := make(chan struct{}, 1)
			r.listen(t, testID, 8000, hangingHandler(entered))
			out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
			<-entered
			r.proxy.NodeDown("bbbbbb") // not the sandbox's node
			r.set(testID, types.Route{Node: "aaaaaa", State: types.StateLost, Reason: "its node does not answer"})
			cut(r.proxy)
			want := wireFailure{string(testID), "The sandbox was not found: it ended while the request was open: its node does not answer", 0, http.StatusBadGateway}
			if diff := cmp.Diff(want, failureOf(t, (<-out).body)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// TestNodeIsDownBeforeItsSandboxesAreLost covers the order in which the server reports the two.
func TestNodeIsDownBeforeItsSandboxesAreLost(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{Node: "aaaaaa", State: types.StateRunning, Generation: 1})
	entered := make(chan struct{}, 1)
	r.listen(t, testID, 8000, hangingHandler(entered))
	out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	<-entered
	r.proxy.NodeDown("aaaaaa")
	wantTemporary(t, (<-out).body, "its node is not responding")
}

// TestActivities checks the reported sandbox activity.
func TestActivities(t *testing.T) {
	r := newRig(t, nil)
	entered := make(chan struct{}, 1)
	r.listen(t, testID, 8000, hangingHandler(entered))
	if got := r.proxy.Activities(time.Time{}); len(got) != 0 {
		t.Errorf("before the first request: %v", got)
	}
	begun := time.Now()
	out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	<-entered
	got := r.proxy.Activities(time.Time{})
	if len(got) != 1 || got[0].ID != testID || got[0].Open != 1 || got[0].Last.Before(begun) {
		t.Errorf("with an open request: %v", got)
	}
	open := time.Now()
	r.end(testID, types.StateFailed, "")
	<-out
	r.proxy.Close()
	if got := r.proxy.Activities(open); len(got) != 0 {
		t.Errorf("activity after Close: %v", got)
	}
}

// TestActivityRetainedUntilAcked checks that a sandbox's last activity is retained until the server acknowledges it.
func TestActivityRetainedUntilAcked(t *testing.T) {
	g := &guests{byID: map[types.SandboxID]*guest{}, maxRequests: 1}
	dest := destination{target: target{id: testID}}
	req := &waitingRequest{}
	now := time.Now()
	g.lastSweep = now
	if _, _, fail := g.enter(dest, req, now); fail != nil {
		t.Fatal(fail.err)
	}
	g.leave(testID, req)
	g.activities(time.Time{})
	late := now.Add(time.Hour)
	g.sweepLocked(late)
	if len(g.activities(time.Time{})) != 1 {
		t.Error("activity was evicted before it was acknowledged")
	}
	if len(g.activities(late)) != 0 {
		t.Error("activity was reported again after it was acknowledged")
	}
	g.sweepLocked(late.Add(time.Hour))
	if len(g.byID) != 0 {
		t.Error("activity was not evicted after it was acknowledged")
	}
}

// TestMovedSandboxOutlivesItsOldNode has a client that is still reading when the drained node is removed.
func TestMovedSandboxOutlivesItsOldNode(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{Node: "aaaaaa", State: types.StateRunning, Generation: 1})
	entered, release := make(chan struct{}), make(chan struct{})
	r.listen(t, testID, 8000, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { close(entered); <-release }))
	out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	<-entered
	r.proxy.Changed(types.Route{ID: testID, Node: "bbbbbb", State: types.StateRunning, Generation: 2})
	r.proxy.NodeDown("aaaaaa")
	close(release)
	if got := <-out; got.status != http.StatusOK {
		t.Errorf("%+v", got)
	}
}

// TestWaitForANodeOutlastsARestart also checks that the wait ends before the SDKs' request timeout.
func TestWaitForANodeOutlastsARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster()
		w.set(testID, types.Route{State: types.StateRunning, Generation: 1})
		p, err := New(Config{Router: w, Dialer: w})
		route, routeErr := w.Route(t.Context(), testID)
		if err := errors.Join(err, routeErr); err != nil {
			t.Fatal(err)
		}
		began, dest := time.Now(), destination{target: target{id: testID, port: GuestAgentPort}, route: route}
		unreachable := failedAttempt{err: &dialError{err: errdefs.Unavailablef("the node is not connected")}}
		for again := true; again; {
			dest, again, _ = p.forwarder.retry(t.Context(), dest, unreachable, false)
		}
		if took := time.Since(began); took <= types.MaxRestart || took >= time.Minute {
			t.Errorf("the request waited for %s", took)
		}
	})
}
