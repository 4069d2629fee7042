package api_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// An instructor copies a participant's sandbox for grading, by a fork and by a create with the same metadata.
func TestCopiesOfASeatAreNoSeats(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", Places: 1, Deadline: time.Now().Add(time.Hour)})
	id, link := parseWorkshopLink(made.Link)
	ada := decode[client.WorkshopSeat](t, host.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: link})))
	seat := decode[client.Sandbox](t, host.do("GET", "/v1/sandboxes/"+ada.Machine, ""))
	forks, err := c.Sandboxes.Fork(types.InProject(t.Context(), "course"), types.SandboxID(seat.ID), sandboxes.ForkRequest{Count: 1, Timeout: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	created := decode[client.Sandbox](t, host.do("POST", "/v1/sandboxes", text(t, client.CreateSandboxRequest{Metadata: seat.Metadata})))
	own := &caller{handler: c.Handler(), key: ada.Token}
	fresh := decode[client.WorkshopSeat](t, own.do("POST", "/v1/workshops/"+id+"/place/reset", ""))
	if w := host.do("DELETE", "/v1/workshops/python", ""); w.Code != http.StatusNoContent || fresh.Machine == "" {
		t.Fatalf("reset to %q, then %d %s", fresh.Machine, w.Code, w.Body)
	}
	for name, box := range map[string]string{"fork": string(forks[0].Sandbox.ID), "created sandbox": created.ID} {
		if fresh.Machine == box {
			t.Errorf("the participant received the %s", name)
		}
		if w := host.do("GET", "/v1/sandboxes/"+box, ""); w.Code != http.StatusOK {
			t.Errorf("the %s after the workshop: %d %s", name, w.Code, w.Body)
		}
	}
}
