package api_test

import (
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// joinedWorkshop creates a workshop with one seat, and returns the sandbox of its participant.
func joinedWorkshop(t *testing.T, c *servertest.Cluster, name string, deadline time.Time) (host *caller, sandbox string) {
	t.Helper()
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: name, Places: 1, Deadline: deadline})
	id, link := parseWorkshopLink(made.Link)
	return host, decode[client.WorkshopSeat](t, host.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: link}))).Machine
}

// whileStopping enforces the deadlines at now, and calls do while the node is pausing the sandbox.
func whileStopping(t *testing.T, c *servertest.Cluster, now time.Time, sandbox string, do func()) {
	t.Helper()
	var enforcing sync.WaitGroup
	defer enforcing.Wait()
	defer c.Node.Hold()()
	enforcing.Go(func() { c.Workshops.EnforceDeadlines(t.Context(), now) })
	for c.Node.Has(types.SandboxID(sandbox)) != agentv1.State_STATE_PAUSING {
		retry.Wait(t.Context(), time.Millisecond)
	}
	do()
}

func extendWorkshop(t *testing.T, host *caller, name string, to time.Time, want int) {
	t.Helper()
	if w := host.do("PATCH", "/v1/workshops/"+name, text(t, client.UpdateWorkshopRequest{Deadline: to})); w.Code != want {
		t.Errorf("extend %s: %d %s; want %d", name, w.Code, w.Body, want)
	}
}

func wantSandboxState(t *testing.T, host *caller, sandbox, want string) {
	t.Helper()
	if w := host.do("GET", "/v1/sandboxes/"+sandbox, ""); decode[client.Sandbox](t, w).State != want {
		t.Errorf("the sandbox: %d %s; want the state %s", w.Code, w.Body, want)
	}
}

func TestExtendWhileWorkshopStops(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	deadline := time.Now().Add(time.Hour)
	host, sandbox := joinedWorkshop(t, c, "python", deadline)
	whileStopping(t, c, deadline, sandbox, func() { extendWorkshop(t, host, "python", deadline.Add(time.Hour), http.StatusOK) })
	wantSandboxState(t, host, sandbox, "running")
	c.Workshops.EnforceDeadlines(t.Context(), deadline.Add(time.Hour))
	wantSandboxState(t, host, sandbox, "paused")
}

// TestExtendWhileAnotherWorkshopStops extends a workshop whose deletion is due, while the server is busy with another one.
func TestExtendWhileAnotherWorkshopStops(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	now := time.Now().Add(48 * time.Hour)
	_, stopping := joinedWorkshop(t, c, "go", now)
	host, sandbox := joinedWorkshop(t, c, "python", time.Now().Add(time.Hour))
	whileStopping(t, c, now, stopping, func() { extendWorkshop(t, host, "python", now.Add(time.Hour), http.StatusOK) })
	wantSandboxState(t, host, sandbox, "running")
}

// TestRequestsWhileWorkshopIsDeleted runs the deadline check and an extension during a deletion. Neither may disturb it.
func TestRequestsWhileWorkshopIsDeleted(t *testing.T) {
	for name, during := range map[string]func(*testing.T, *servertest.Cluster, *caller){
		"deadline check": func(t *testing.T, c *servertest.Cluster, _ *caller) {
			t.Helper()
			c.Workshops.EnforceDeadlines(t.Context(), time.Now())
		},
		"extend": func(t *testing.T, _ *servertest.Cluster, host *caller) {
			t.Helper()
			extendWorkshop(t, host, "python", time.Now().Add(time.Hour), http.StatusConflict)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			host, _ := joinedWorkshop(t, c, "python", time.Now().Add(time.Hour))
			c.Records.Intercept("workshops/", func(commit func()) error {
				if !c.Records.Workshops()[0].Deadline.After(time.Now()) {
					c.Records.Heal()
					during(t, c, host)
				}
				commit()
				return nil
			})
			if w := host.do("DELETE", "/v1/workshops/python", ""); w.Code != http.StatusNoContent {
				t.Errorf("delete: %d %s; want 204", w.Code, w.Body)
			}
			if w := host.do("GET", "/v1/events?type=workshop_ended", ""); strings.Count(w.Body.String(), `"workshop_ended"`) != 1 {
				t.Errorf("events: %s; want one workshop_ended", w.Body)
			}
		})
	}
}
