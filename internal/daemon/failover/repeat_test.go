package failover

import (
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// TestCreatesOutlastTheirLeader ends a term during the first attempt of a request. The next leader echoes the body.
func TestCreatesOutlastTheirLeader(t *testing.T) {
	stepDown := func(e *Elector, w http.ResponseWriter) {
		e.update(func() { e.term.draining = true })
		httpio.Fail(w, errdefs.Unavailablef("the queue is closed"))
		e.update(func() { e.term.draining = false })
	}
	for name, tc := range map[string]struct {
		path     string
		elector  func(*testing.T, http.Handler) *Elector
		retiring bool
		fail     func(*Elector, http.ResponseWriter)
		want     int
	}{
		"a create whose leader dies":   {path: "/v2/sandboxes", elector: standbyOf, want: http.StatusCreated},
		"a fork whose leader dies":     {path: "/sandboxes/abc/fork", elector: standbyOf, want: http.StatusCreated},
		"a snapshot whose leader dies": {path: "/sandboxes/abc/snapshots", elector: standbyOf, want: http.StatusCreated},
		"a client that can use a key":  {path: "/v1/sandboxes", elector: standbyOf, want: http.StatusGatewayTimeout},
		"a step-down":                  {path: "/sandboxes", fail: stepDown, want: http.StatusCreated},
		"a stop":                       {path: "/sandboxes", fail: stepDown, retiring: true, want: http.StatusServiceUnavailable},
		"a failure of the node": {path: "/sandboxes", want: http.StatusGatewayTimeout, fail: func(_ *Elector, w http.ResponseWriter) {
			httpio.FailWith(w, http.StatusGatewayTimeout, "no response")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var e *Elector
			var attempts atomic.Int64
			api := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				if attempts.Add(1) > 1 {
					w.WriteHeader(http.StatusCreated)
					_, _ = w.Write(body)
					return
				}
				e.update(func() { e.leader.Term.Revision++ })
				if tc.fail == nil {
					panic(http.ErrAbortHandler)
				}
				tc.fail(e, w)
			})
			if e = leaderOf(t, api); tc.elector != nil {
				e = tc.elector(t, api)
			}
			e.retiring = tc.retiring
			w := httptest.NewRecorder()
			e.Handler(false).ServeHTTP(w, post(t.Context(), tc.path))
			if w.Code != tc.want || w.Code == http.StatusCreated && (w.Body.String() != "{}" || len(w.Header().Values("Should-Retry")) > 0) {
				t.Errorf("status %d, want %d: %s %v", w.Code, tc.want, w.Body, w.Header())
			}
		})
	}
}

func TestRepeatedCreateNamesItsEarlierAttempts(t *testing.T) {
	var e *Elector
	var mu sync.Mutex
	var seen []types.Delivery
	e = standbyOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		leader := leaderOf(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			if seen = append(seen, types.DeliveryOf(r.Context())); len(seen) < 3 {
				e.update(func() { e.leader.Term.Revision++ })
				panic(http.ErrAbortHandler)
			}
		}))
		leader.dispatch(w, r, parseOrigin(r.Header.Get(originHeader)))
	}))
	r := post(types.WithDelivery(t.Context(), types.Delivery{Arrival: time.Now().Add(-time.Hour)}), "/sandboxes")
	r.Header.Set(originHeader, "attempt=forged&abandoned=forged")
	e.Handler(false).ServeHTTP(httptest.NewRecorder(), r)
	mu.Lock()
	defer mu.Unlock()
	var earlier []string
	for _, d := range seen {
		if len(d.Attempt) != 36 || slices.Contains(earlier, d.Attempt) || !slices.Equal(d.Abandoned, earlier) || time.Since(d.Arrival).Round(time.Hour) != time.Hour {
			t.Errorf("after the attempts %v: got %+v", earlier, d)
		}
		earlier = append(earlier, d.Attempt)
	}
	if len(seen) != 3 {
		t.Errorf("got %d attempts, want 3", len(seen))
	}
}
