package failover

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// slowLeader responds after a delay.
type slowLeader time.Duration

func (d slowLeader) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	<-time.After(time.Duration(d))
	w.WriteHeader(http.StatusCreated)
}

// TestRetireWaitsForRelayedWrites stops a former leader while it forwards a request that a standby has sent to it.
func TestRetireWaitsForRelayedWrites(t *testing.T) {
	for name, tc := range map[string]struct {
		method      string
		hops        int
		takes, want time.Duration
	}{
		"write":             {http.MethodPost, 1, 20 * time.Second, 20 * time.Second},
		"stuck write":       {http.MethodPost, 1, time.Hour, drainWrites + holdTimeout},
		"read":              {http.MethodGet, 1, time.Hour, 0},
		"write of a client": {http.MethodPost, 0, time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, done := leaderOf(t, nil, record(10, otherRaftID)), make(chan struct{})
				ended, end := context.WithCancel(t.Context())
				end()
				e.term, e.raftLeader, e.forwarder = &term{ctx: ended}, otherRaftID, slowLeader(tc.takes)
				go func() {
					defer close(done)
					e.dispatch(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), tc.method, "/sandboxes", nil), origin{hops: tc.hops})
				}()
				synctest.Wait()
				began := time.Now()
				if e.Retire(t.Context()); time.Since(began) != tc.want {
					t.Errorf("Retire returned after %s, want %s", time.Since(began), tc.want)
				}
				<-done
			})
		})
	}
}

func TestRequestsWaitForALeaderThatStarts(t *testing.T) {
	for takes, want := range map[time.Duration]int{20 * time.Second: http.StatusOK, types.MaxRestart + time.Second: http.StatusServiceUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			e, w, done := leaderOf(t, &counter{}), httptest.NewRecorder(), make(chan struct{})
			e.term.settled = false
			go func() {
				defer close(done)
				for end := time.Now().Add(takes); time.Now().Before(end); <-time.After(confirmInterval) {
					e.update(func() {})
				}
				e.update(func() { e.term.settled = true })
			}()
			if e.Handler(false).ServeHTTP(w, post(t.Context(), "/sandboxes")); w.Code != want {
				t.Errorf("with a start of %s: status %d, want %d", takes, w.Code, want)
			}
			<-done
		})
	}
}
