package proxy

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestPauseBeforeResponse checks the error for a non-retryable request that a pause interrupts.
func TestPauseBeforeResponse(t *testing.T) {
	for _, state := range []types.SandboxState{types.StatePausing, types.StatePaused, types.StateResuming} {
		t.Run(string(state), func(t *testing.T) {
			r := newRig(t, nil)
			entered := make(chan struct{}, 1)
			r.listen(t, testID, 8000, hangingHandler(entered))
			out := send(client(t), r.request(t, http.MethodPost, "/", nil, toGuest("8000")...))
			<-entered
			r.end(testID, state, "")
			want := wireFailure{string(testID), "The sandbox was not found: it was paused while the request was open", 0, http.StatusBadGateway}
			if diff := cmp.Diff(want, failureOf(t, (<-out).body)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// TestPauseDuringRetryableRequest pauses an auto-resume sandbox during an old, retryable request. The request resumes the sandbox after a
// timeout pause, but not after an explicit pause. A new request resumes it in both cases.
func TestPauseDuringRetryableRequest(t *testing.T) {
	reasons := map[types.Cause]string{types.CauseRequest: "paused on request; only its files were saved", types.CauseTimeout: "timeout"}
	for cause, want := range map[types.Cause]int{types.CauseRequest: http.StatusBadGateway, types.CauseTimeout: http.StatusTeapot, types.CauseMove: http.StatusTeapot} {
		reason := reasons[cause]
		t.Run(string(cause), func(t *testing.T) {
			r := newRig(t, nil)
			r.proxy.forwarder.maxResumeAge = 0
			entered := make(chan struct{}, 1)
			r.listen(t, testID, 8000, hangingHandler(entered))
			r.onWake = func(context.Context, types.SandboxID) (types.Route, error) {
				r.listen(t, testID, 8000, teapot())
				now := types.Route{ID: testID, State: types.StateRunning, Generation: 9}
				r.set(testID, now)
				return now, nil
			}
			out := send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
			<-entered
			r.endWith(testID, types.Route{State: types.StatePausing, Cause: cause, Reason: reason})
			paused := wakeable()
			paused.Generation, paused.Cause, paused.Reason = 8, cause, reason
			r.set(testID, paused)
			if got := <-out; got.status != want {
				t.Errorf("the open request: %+v, want %d", got, want)
			}
			if res, _ := r.get(t, "/", toGuest("8000")...); res.StatusCode != http.StatusTeapot || r.wakes.Load() != 1 {
				t.Errorf("next request: %d after %d wakes, want the guest's response after 1", res.StatusCode, r.wakes.Load())
			}
		})
	}
}

// TestPauseBeforeDial has the node pause a sandbox before the router knows.
func TestPauseBeforeDial(t *testing.T) {
	r := newRig(t, nil)
	r.dialErr = errdefs.Conflictf("sandbox is paused")
	r.onDial = func() { r.set(testID, types.Route{State: types.StatePaused, Generation: 2}) }
	_, body := r.get(t, "/", toGuest("8000")...)
	want := wireFailure{string(testID), "The sandbox was not found: it is paused", 0, http.StatusBadGateway}
	if diff := cmp.Diff(want, failureOf(t, body)); diff != "" {
		t.Error(diff)
	}
}

// TestPauseBeforeJoin starts a pause after a request has read a running route but before it is registered as open. The pause cannot see the
// request, so the request must wait.
func TestPauseBeforeJoin(t *testing.T) {
	for name, c := range map[string]*http.Client{"h1": client(t), "h2c": h2cClient(t)} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.listen(t, testID, 8000, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				now := r.routes[testID]
				_, _ = io.WriteString(w, string(now.State))
			}))
			var once sync.Once
			r.onRoute = func() {
				once.Do(func() {
					r.set(testID, types.Route{State: types.StatePausing, Generation: 1, Reason: "timeout"})
					time.AfterFunc(20*time.Millisecond, func() { r.set(testID, types.Route{State: types.StateRunning, Generation: 1}) })
				})
			}
			res, body := do(t, c, r.request(t, http.MethodPost, "/", strings.NewReader("order"), toGuest("8000")...))
			if res.StatusCode != http.StatusOK || body != string(types.StateRunning) {
				t.Errorf("status %d in sandbox state %q; want 200 in state running", res.StatusCode, body)
			}
		})
	}
}

// TestResumeAtNewAddress checks that the proxy opens new connections to a resumed sandbox's new address.
func TestResumeAtNewAddress(t *testing.T) {
	r := newRig(t, nil)
	old := r.listen(t, testID, 8000, echoRequestLine("before"))
	c := client(t)
	do(t, c, r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))
	r.set(testID, types.Route{State: types.StatePaused, Generation: 3})
	if res, _ := do(t, c, r.request(t, http.MethodGet, "/", nil, toGuest("8000")...)); res.StatusCode != http.StatusBadGateway {
		t.Errorf("paused: %d", res.StatusCode)
	}
	r.listen(t, testID, 8000, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) }))
	r.set(testID, types.Route{State: types.StateRunning, Generation: 5})
	// The old server still responds on its pooled connection, which must not be reused.
	defer old.Close()
	for _, method := range []string{http.MethodPost, http.MethodGet} {
		if res, _ := do(t, c, r.request(t, method, "/", nil, toGuest("8000")...)); res.StatusCode != http.StatusTeapot {
			t.Errorf("%s after the resume: %d", method, res.StatusCode)
		}
	}
	if n := r.dials.Load(); n != 2 {
		t.Errorf("%d connections, want 2", n)
	}
}
