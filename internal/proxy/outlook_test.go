package proxy

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

func interruptedBy(cause types.Cause) types.Route {
	return types.Route{ID: testID, Node: "aaaaaa", State: types.StatePaused, Cause: cause, Interrupted: true, Generation: 2}
}

func wantTemporary(t *testing.T, body, cause string) {
	t.Helper()
	if got := failureOf(t, body); got.Code != http.StatusServiceUnavailable || !strings.Contains(got.Message, cause) || strings.Contains(got.Message, "not found") {
		t.Errorf("got %+v, want 503 with the cause %q", got, cause)
	}
}

func TestRequestWaitsForAnInterruptedSandbox(t *testing.T) {
	for _, path := range []string{"/", "/health"} {
		for _, autoResume := range []bool{false, true} {
			r := newRig(t, nil)
			r.listen(t, testID, GuestAgentPort, echoRequestLine("back"))
			r.onWake = func(context.Context, types.SandboxID) (types.Route, error) {
				return types.Route{}, errdefs.Unavailablef("the node is not connected")
			}
			route := interruptedBy(types.CauseShutdown)
			route.AutoResume = autoResume
			r.set(testID, route)
			out := send(client(t), r.request(t, http.MethodGet, path, nil, toGuest("49983")...))
			r.awaitWaiting(t, 1)
			r.proxy.Changed(route)
			r.proxy.NodeDown(route.Node) // the reboot takes long
			r.set(testID, types.Route{Node: route.Node, State: types.StateRunning, Generation: 3})
			if got := <-out; got.status != http.StatusOK {
				t.Errorf("%s, auto-resume %t: %+v", path, autoResume, got)
			}
		}
	}
}

func TestTemporaryConditionsAreNotReportedAsGone(t *testing.T) {
	routes := []types.Route{
		{State: types.StateLost, Cause: types.CauseNodeDown},
		{State: types.StateLost, Cause: types.CauseHostFailure, Interrupted: true},
		{State: types.StateFailed, Cause: types.CauseCrash, Interrupted: true},
	}
	for _, cause := range []types.Cause{types.CauseShutdown, types.CauseEvacuation, types.CauseMove, types.CauseRestart, types.CauseRecovery, types.CauseLowMemory} {
		routes = append(routes, interruptedBy(cause))
	}
	for _, route := range routes {
		t.Run(string(route.Cause), func(t *testing.T) {
			r := newRig(t, func(c *Config) { c.WaitTimeout = 20 * time.Millisecond })
			r.set(testID, types.Route{Node: "aaaaaa", State: types.StateRunning, Generation: 1})
			entered := make(chan struct{}, 1)
			r.listen(t, testID, 8000, hangingHandler(entered))
			open := send(client(t), r.request(t, http.MethodPost, "/", strings.NewReader("x"), toGuest("8000")...))
			<-entered
			r.endWith(testID, route)
			wantTemporary(t, (<-open).body, string(route.Cause))
			wantTemporary(t, (<-send(client(t), r.request(t, http.MethodGet, "/", nil, toGuest("8000")...))).body, string(route.Cause))
		})
	}
}

func TestRequestThatAFinishedMoveInterruptedIsNotReportedAsGone(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{Node: "aaaaaa", State: types.StateRunning, Generation: 1})
	entered := make(chan struct{}, 1)
	r.listen(t, testID, 8000, hangingHandler(entered))
	open := send(client(t), r.request(t, http.MethodPost, "/", strings.NewReader("x"), toGuest("8000")...))
	<-entered
	r.endWith(testID, types.Route{Node: "bbbbbb", State: types.StateRunning, Generation: 3})
	wantTemporary(t, (<-open).body, "moved")
}

func TestStreamOutlastsALongReboot(t *testing.T) {
	r := newRig(t, nil)
	r.set(testID, types.Route{Node: "aaaaaa", State: types.StateRunning, Generation: 1})
	r.serveAgent(t)
	c := r.processes(t, "SDK")
	s := startCommand(t, c, "until [ -e go ]; do sleep 0.02; done; echo a")
	route := interruptedBy(types.CauseShutdown)
	r.endWith(testID, route)
	r.proxy.Changed(route)
	r.proxy.NodeDown(route.Node)
	r.set(testID, types.Route{Node: route.Node, State: types.StateRunning, Generation: 3})
	startCommand(t, c, "touch go").rest()
	if got := s.rest(); got != "a\nexit 0" {
		t.Errorf("got %q, %v", got, s.Err())
	}
}

func TestNewCommandGetsTheCause(t *testing.T) {
	for _, route := range []types.Route{interruptedBy(types.CauseShutdown), lostWithNode()} {
		r := newRig(t, func(c *Config) { c.WaitTimeout = 20 * time.Millisecond })
		r.set(testID, route)
		s, err := r.processes(t, "SDK").Start(t.Context(), &process.StartRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if s.Receive(); connect.CodeOf(s.Err()) != connect.CodeUnavailable || !strings.Contains(s.Err().Error(), string(route.Cause)) {
			t.Errorf("got %v, want the cause %s", s.Err(), route.Cause)
		}
		_ = s.Close()
	}
}
