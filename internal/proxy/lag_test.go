package proxy

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// newLaggingRig returns a proxy that has the route cached, and gets current only when it syncs. Its guest echoes the agent's token.
func newLaggingRig(t *testing.T, cached, current types.Route) (*rig, *atomic.Int64) {
	t.Helper()
	var r *rig
	syncs := new(atomic.Int64)
	r = newRig(t, func(c *Config) {
		c.Sync = func(context.Context) {
			syncs.Add(1)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.dialErr = nil
			r.putLocked(testID, current)
		}
	})
	r.set(testID, cached)
	echo := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { _, _ = io.WriteString(w, q.Header.Get(headerAccess)) })
	r.listen(t, testID, GuestAgentPort, echo)
	r.listen(t, testID, 8000, echo)
	return r, syncs
}

// A client can have the API's response before the proxy has the change.
func TestLaggingRouteRejectsNothing(t *testing.T) {
	tokens := func(token string) types.Route {
		return types.Route{State: types.StateRunning, Secure: true, Agent: "agent", Access: types.SumOf(token), Traffic: types.SumOf(token)}
	}
	for name, tt := range map[string]struct {
		cached types.Route
		path   string
		header []string
		want   string
	}{
		"resumed":        {types.Route{State: types.StatePaused}, "/", toGuest("49983"), ""},
		"still pausing":  {types.Route{State: types.StatePausing}, "/", toGuest("49983"), ""},
		"health check":   {types.Route{State: types.StatePaused, AutoResume: true}, "/health", toGuest("49983"), ""},
		"started":        {types.Route{State: types.StateStopped}, "/", toGuest("49983"), ""},
		"recovered":      {types.Route{State: types.StateLost}, "/", toGuest("49983"), ""},
		"access rotated": {tokens("old"), "/", append(toGuest("49983"), headerAccess, "new"), "agent"},
		"ports rotated":  {tokens("old"), "/", append(toGuest("8000"), headerTraffic, "new"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := newLaggingRig(t, tt.cached, tokens("new"))
			if res, body := r.get(t, tt.path, tt.header...); res.StatusCode != http.StatusOK || body != tt.want {
				t.Errorf("status %d, %q; want 200, %q", res.StatusCode, body, tt.want)
			}
		})
	}
}

// The sandbox has paused on one node and resumed on another, and the proxy learns only of the pause.
func TestLaggingRouteAfterRejectedDial(t *testing.T) {
	r, _ := newLaggingRig(t, types.Route{State: types.StateRunning, Generation: 1}, types.Route{State: types.StateRunning, Generation: 3})
	r.dialErr = errdefs.NotFoundf("no such sandbox")
	r.onDial = func() {
		if r.dials.Load() == 1 {
			r.set(testID, types.Route{State: types.StatePaused, Generation: 2})
		}
	}
	if res, body := r.get(t, "/", toGuest("8000")...); res.StatusCode != http.StatusOK {
		t.Errorf("status %d, %s", res.StatusCode, body)
	}
}

func TestOnlyRejectionsSync(t *testing.T) {
	secure := types.Route{State: types.StateRunning, Secure: true, Agent: "agent", Access: types.SumOf("access")}
	paused := types.Route{State: types.StatePaused}
	for name, tt := range map[string]struct {
		route  types.Route
		header []string
		status int
		syncs  int64
	}{
		"valid token":         {secure, append(toGuest("49983"), headerAccess, "access"), http.StatusOK, 0},
		"application's token": {secure, append(toGuest("8000"), headerAccess, "its own"), http.StatusOK, 0},
		"paused":              {paused, toGuest("8000"), http.StatusBadGateway, 1},
	} {
		t.Run(name, func(t *testing.T) {
			r, syncs := newLaggingRig(t, tt.route, tt.route)
			if res, body := r.get(t, "/", tt.header...); res.StatusCode != tt.status || syncs.Load() != tt.syncs {
				t.Errorf("status %d, %q after %d syncs; want %d after %d", res.StatusCode, body, syncs.Load(), tt.status, tt.syncs)
			}
		})
	}
}
