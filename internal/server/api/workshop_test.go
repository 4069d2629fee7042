package api_test

import (
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// parseWorkshopLink returns the id and the token of a workshop's link.
func parseWorkshopLink(link string) (id, token string) {
	_, open, _ := strings.Cut(link, "#")
	id, token, _ = strings.Cut(open, ":")
	return id, token
}

// newWorkshop creates a workshop in the project "course", whose quota is three sandboxes.
func newWorkshop(t *testing.T, c *servertest.Cluster, ask client.CreateWorkshopRequest) (host *caller, made client.CreatedWorkshop) {
	t.Helper()
	host = &caller{handler: c.Handler(), key: c.KeyIn(t, "course", types.KeySandboxes)}
	c.Cluster.Quotas.Set("course", types.Quota{Sandboxes: 3})
	w := host.do("POST", "/v1/workshops", text(t, ask))
	if w.Code != http.StatusCreated {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	return host, decode[client.CreatedWorkshop](t, w)
}

// TestWorkshop has two participants join by link. Each gets one sandbox and returns to the same one.
func TestWorkshop(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", Places: 2, Deadline: time.Now().Add(time.Hour), Instructions: "# Begin"})
	id, link := parseWorkshopLink(made.Link)
	anybody := &caller{handler: c.Handler()}
	join := func(token string, want int) client.WorkshopSeat {
		t.Helper()
		w := anybody.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: token, Name: " Ada\n L. "}))
		if w.Code != want {
			t.Fatalf("%d %s, want %d", w.Code, w.Body, want)
		}
		return decode[client.WorkshopSeat](t, w)
	}
	host.create(t, `{"templateID":"base"}`)
	if w := host.do("POST", "/v2/sandboxes", `{"templateID":"base"}`); w.Code != http.StatusTooManyRequests {
		t.Errorf("create with capacity reserved for seats: %d %s; want 429", w.Code, w.Body)
	}
	ada := join(link, 200)
	if again := join(ada.Token, 200); again.Machine != ada.Machine || again.Token != ada.Token || ada.Machine == "" || ada.Name != "Ada L." || ada.Instructions != "# Begin" || ada.State != "running" {
		t.Errorf("%+v, then %+v", ada, again)
	}
	bob := join(link, 200)
	if bob.Machine == ada.Machine || bob.Token == ada.Token {
		t.Errorf("two participants share a seat: %+v", bob)
	}
	join(link, http.StatusConflict) // all seats are taken
	join("wsl_wrong", http.StatusForbidden)
	seen := decode[client.Workshop](t, host.do("GET", "/v1/workshops/Python", ""))
	if seen.Taken != 2 || len(seen.Participants) != 2 || seen.Participants[0].Machine != ada.Machine || seen.Participants[1].State != "running" {
		t.Errorf("the organizer sees %+v", seen)
	}
	own := &caller{handler: c.Handler(), key: ada.Token}
	fresh := decode[client.WorkshopSeat](t, own.do("POST", "/v1/workshops/"+id+"/place/reset", ""))
	if fresh.Machine == ada.Machine || fresh.Machine == "" || fresh.State != "running" {
		t.Errorf("reset: %+v", fresh)
	}
	if w := own.do("GET", "/v1/sandboxes/"+ada.Machine, ""); w.Code != http.StatusUnauthorized {
		t.Errorf("the sandbox from before the reset: %d %s", w.Code, w.Body)
	}
}

// TestParticipantTokenScope calls every route with a participant's token, for others' resources and for the participant's own.
func TestParticipantTokenScope(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", People: []client.RosterEntry{{Name: "Ada"}, {Mail: "bob@example.org"}}, Deadline: time.Now().Add(time.Hour)})
	if made.Link != "" || len(made.Invitations) != 2 {
		t.Fatalf("%+v", made)
	}
	places := make([]client.WorkshopSeat, 2)
	for i, invited := range made.Invitations {
		id, token := parseWorkshopLink(invited.Link)
		places[i] = decode[client.WorkshopSeat](t, host.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: token})))
	}
	ada := &caller{handler: c.Handler(), key: places[0].Token}
	for _, r := range api.RoutePermissions() {
		method, path, _ := strings.Cut(r.Pattern, " ")
		if r.Needs == rbac.Public || path == "/metrics" {
			continue
		}
		for _, id := range []string{places[1].Machine, "python", missingSandboxID} {
			target := strings.NewReplacer("{id}", id, "{name}", "default", "{participant}", "2").Replace(path)
			if w := ada.do(method, target, "{}"); w.Code != http.StatusUnauthorized {
				t.Errorf("%s %s: %d %s", method, target, w.Code, w.Body)
			}
		}
	}
	w := ada.do("GET", "/v1/sandboxes/"+places[0].Machine, "")
	if w.Code != http.StatusOK || decode[client.Sandbox](t, w).AccessToken != "" {
		t.Errorf("get own sandbox: %d %s", w.Code, w.Body)
	}
	if w := ada.do("GET", "/v1/workshops/"+made.ID+"/place", ""); w.Code != http.StatusOK || strings.Contains(w.Body.String(), "bob@") {
		t.Errorf("get own seat: %d %s", w.Code, w.Body)
	}
	if w := ada.do("DELETE", "/v1/sandboxes/"+places[0].Machine, ""); w.Code != http.StatusUnauthorized {
		t.Errorf("delete own sandbox: %d %s; want 401", w.Code, w.Body)
	}
}

// TestWorkshopEnds passes the deadline, extends it, and passes the grace period.
func TestWorkshopEnds(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", Places: 1, Deadline: time.Now().Add(time.Hour)})
	id, link := parseWorkshopLink(made.Link)
	ada := decode[client.WorkshopSeat](t, host.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: link})))
	state := func(want string) {
		t.Helper()
		if b := decode[client.Sandbox](t, host.do("GET", "/v1/sandboxes/"+ada.Machine, "")); b.State != want {
			t.Errorf("the sandbox is %q, want %q", b.State, want)
		}
	}
	c.Workshops.EnforceDeadlines(t.Context(), made.Deadline.Add(-time.Minute))
	state("running")
	if w := host.do("GET", "/v1/events?type=workshop_ending", ""); !strings.Contains(w.Body.String(), "python") {
		t.Errorf("no workshop_ending event: %s", w.Body)
	}
	c.Workshops.EnforceDeadlines(t.Context(), made.Deadline)
	state("paused")
	if w := host.do("PATCH", "/v1/workshops/python", text(t, client.UpdateWorkshopRequest{Deadline: made.Deadline.Add(time.Hour)})); w.Code != http.StatusOK {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	state("running")
	c.Workshops.EnforceDeadlines(t.Context(), made.Deadline.Add(26*time.Hour))
	if w := host.do("GET", "/v1/workshops", ""); strings.TrimSpace(w.Body.String()) != "[]" {
		t.Errorf("workshops after the grace period: %s", w.Body)
	}
	if w := host.do("GET", "/v1/sandboxes/"+ada.Machine, ""); w.Code != http.StatusNotFound {
		t.Errorf("sandbox after the grace period: %d %s", w.Code, w.Body)
	}
	if _, use := c.Cluster.Quotas.Of("course"); use != (types.QuotaUse{}) {
		t.Errorf("the project still uses %+v", use)
	}
	if w := host.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: link})); w.Code != http.StatusForbidden {
		t.Errorf("join after the workshop ended: %d %s", w.Code, w.Body)
	}
}

// A server crash can leave a sandbox that no participant's record names.
func TestEndKillsALostSandboxWithoutAParticipant(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", Places: 1, Deadline: time.Now().Add(time.Hour)})
	box := decode[client.Sandbox](t, host.do("POST", "/v1/sandboxes", "{}"))
	c.Cluster.Index.Change(types.SandboxID(box.ID), time.Now(), func(e *cluster.Entry) bool {
		e.Sandbox.Metadata = map[string]string{types.KeyWorkshop: made.ID, types.KeySeat: "1"}
		e.Sandbox.State, e.StateBeforeLoss = types.StateLost, types.StateRunning
		return true
	})
	if w := host.do("DELETE", "/v1/workshops/python", ""); box.ID == "" || w.Code != http.StatusNoContent {
		t.Fatalf("sandbox %q: %d %s", box.ID, w.Code, w.Body)
	}
	if w := host.do("GET", "/v1/sandboxes/"+box.ID, ""); w.Code != http.StatusNotFound {
		t.Errorf("the sandbox would return with its node: %s", w.Body)
	}
}

// TestConcurrentJoins joins many times concurrently as one participant.
func TestConcurrentJoins(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", People: []client.RosterEntry{{Name: "Ada"}}, Deadline: time.Now().Add(time.Hour)})
	id, token := parseWorkshopLink(made.Invitations[0].Link)
	got := make(chan string)
	for range 20 {
		go func() {
			w := host.do("POST", "/v1/workshops/"+id+"/join", `{"token":"`+token+`"}`)
			got <- w.Body.String()
		}()
	}
	first := <-got
	for range 19 {
		if next := <-got; next != first {
			t.Errorf("responses differ: %s and %s", first, next)
		}
	}
	if n := len(decode[[]client.Sandbox](t, host.do("GET", "/v1/sandboxes", ""))); n != 1 {
		t.Errorf("%d sandboxes, want 1", n)
	}
}

// TestResetWhileJoining joins and resets concurrently. Exactly one sandbox must remain.
func TestResetWhileJoining(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", People: []client.RosterEntry{{Name: "Ada"}}, Deadline: time.Now().Add(time.Hour)})
	id, token := parseWorkshopLink(made.Invitations[0].Link)
	var all sync.WaitGroup
	for i := range 12 {
		all.Go(func() {
			target, body := "/v1/workshops/"+id+"/join", `{"token":"`+token+`"}`
			if i%3 == 0 {
				target, body = "/v1/workshops/python/participants/1/reset", ""
			}
			if w := host.do("POST", target, body); w.Code != http.StatusOK {
				t.Errorf("%s: %d %s", target, w.Code, w.Body)
			}
		})
	}
	all.Wait()
	boxes := decode[[]client.Sandbox](t, host.do("GET", "/v1/sandboxes", ""))
	if shop := decode[client.Workshop](t, host.do("GET", "/v1/workshops/python", "")); len(boxes) != 1 || shop.Participants[0].Machine != boxes[0].ID {
		t.Errorf("%d sandboxes, participants %+v; want one sandbox, assigned to the seat", len(boxes), shop.Participants)
	}
}

// TestManageParticipants adds participants, replaces their links, and removes them.
func TestManageParticipants(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", People: []client.RosterEntry{{Name: "Jürgen Groß"}}, Deadline: time.Now().Add(time.Hour)})
	join := func(link string, want int) client.WorkshopSeat {
		t.Helper()
		id, token := parseWorkshopLink(link)
		w := (&caller{handler: c.Handler()}).do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: token}))
		if w.Code != want {
			t.Fatalf("%d %s, want %d", w.Code, w.Body, want)
		}
		return decode[client.WorkshopSeat](t, w)
	}
	first := join(made.Invitations[0].Link, 200)
	w := host.do("POST", "/v1/workshops/python/participants", `{"people":[{"name":"jürgen groß"},{"name":"Ada"}]}`)
	late := decode[[]client.Invitation](t, w)
	if w.Code != http.StatusCreated || len(late) != 1 || late[0].Name != "Ada" || late[0].ID != "2" {
		t.Fatalf("%d %+v: want only the new participant Ada", w.Code, late)
	}
	ada := join(late[0].Link, 200)
	again := decode[client.Invitation](t, host.do("POST", "/v1/workshops/python/participants/1/link", ""))
	if join(made.Invitations[0].Link, http.StatusForbidden); join(again.Link, 200).Machine != first.Machine {
		t.Error("the replacement link leads to a different sandbox")
	}

	open := decode[client.Invitation](t, host.do("POST", "/v1/workshops/python/link", ""))
	join(open.Link, http.StatusConflict) // all seats are taken
	if w := host.do("PATCH", "/v1/workshops/python", `{"places":4}`); w.Code != http.StatusTooManyRequests {
		t.Errorf("more seats than the quota allows: %d %s", w.Code, w.Body)
	}
	shop := decode[client.Workshop](t, host.do("PATCH", "/v1/workshops/python", `{"places":3,"instructions":"# Again"}`))
	if shop.Places != 3 || shop.Instructions != "# Again" || !shop.Deadline.Equal(made.Deadline) {
		t.Errorf("%+v", shop)
	}
	join(open.Link, 200)
	if w := host.do("PATCH", "/v1/workshops/python", `{"places":2}`); w.Code != http.StatusConflict {
		t.Errorf("fewer seats than are taken: %d %s", w.Code, w.Body)
	}
	if w := host.do("DELETE", "/v1/workshops/python/participants/2", ""); w.Code != http.StatusNoContent {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if join(late[0].Link, http.StatusForbidden); host.do("GET", "/v1/sandboxes/"+ada.Machine, "").Code != http.StatusNotFound {
		t.Error("the removed participant's sandbox still exists")
	}
	join(open.Link, 200) // the seat is free
	if _, use := c.Cluster.Quotas.Of("course"); use.Sandboxes != 3 {
		t.Errorf("quota usage is %d sandboxes, want 3", use.Sandboxes)
	}
	if w := host.do("PATCH", "/v1/workshops/python", `{}`); w.Code != http.StatusBadRequest {
		t.Errorf("empty update: %d %s", w.Code, w.Body)
	}
}

// TestSharedLaptop has two participants join in turn from one browser.
func TestSharedLaptop(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", Places: 3, Deadline: time.Now().Add(time.Hour)})
	id, link := parseWorkshopLink(made.Link)
	laptop := &browser{handler: c.Handler(), base: "https://cloister.test", cookies: make(map[string]*http.Cookie)}
	join := func(ask client.JoinWorkshopRequest) client.WorkshopSeat {
		t.Helper()
		ask.Cookie = true
		w := laptop.do("POST", "/v1/workshops/"+id+"/join", text(t, ask))
		if w.Code != http.StatusOK {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
		return decode[client.WorkshopSeat](t, w)
	}
	ada := join(client.JoinWorkshopRequest{Token: link, Name: "Ada"})
	if again := join(client.JoinWorkshopRequest{Token: link, Name: "Ada"}); again.Machine != ada.Machine || ada.Token != "" {
		t.Errorf("joined twice: %+v, then %+v", ada, again)
	}
	bob := join(client.JoinWorkshopRequest{Token: link, Name: "Bob", Other: true})
	if own := decode[client.WorkshopSeat](t, laptop.do("GET", "/v1/workshops/"+id+"/place", "")); bob.Machine == ada.Machine || own.Machine != bob.Machine || own.Link != bob.Link || own.Name != "Bob" {
		t.Errorf("%+v, then %+v", bob, own)
	}
	_, own := parseWorkshopLink(ada.Link)
	if back := join(client.JoinWorkshopRequest{Token: own}); back.Machine != ada.Machine {
		t.Errorf("Ada's personal link returned %+v", back)
	}
}

// TestClassBehindOneAddress checks that wrong links from one address do not lock out the other participants there.
func TestClassBehindOneAddress(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", Places: 3, Deadline: time.Now().Add(time.Hour)})
	id, link := parseWorkshopLink(made.Link)
	anybody := &caller{handler: c.Handler()}
	for range 200 {
		if w := anybody.do("POST", "/v1/workshops/"+id+"/join", `{"token":"wsl_wrong"}`); w.Code != http.StatusForbidden {
			t.Fatalf("%d %s", w.Code, w.Body)
		}
	}
	for range 3 {
		if w := anybody.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: link})); w.Code != http.StatusOK {
			t.Errorf("%d %s", w.Code, w.Body)
		}
	}
}

// TestKilledSandboxIsReplaced checks that a returning participant gets a new sandbox.
func TestKilledSandboxIsReplaced(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", People: []client.RosterEntry{{Name: "Ada"}}, Deadline: time.Now().Add(time.Hour)})
	id, token := parseWorkshopLink(made.Invitations[0].Link)
	join := func() client.WorkshopSeat {
		t.Helper()
		return decode[client.WorkshopSeat](t, host.do("POST", "/v1/workshops/"+id+"/join", `{"token":"`+token+`"}`))
	}
	before := join()
	if w := host.do("DELETE", "/v1/sandboxes/"+before.Machine, ""); w.Code != http.StatusNoContent {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	if own := decode[client.WorkshopSeat](t, (&caller{handler: c.Handler(), key: token}).do("GET", "/v1/workshops/"+id+"/place", "")); own.State != "" {
		t.Errorf("%+v", own)
	}
	if after := join(); after.Machine == before.Machine || after.State != "running" {
		t.Errorf("%+v", after)
	}
}

// TestReadRoster parses a participant list.
func TestReadRoster(t *testing.T) {
	_, c := newCaller(t)
	w := c.do("POST", "/v1/workshops/roster", "Name;E-Mail\r\nJ\xfcrgen Gro\xdf;j@example.org\r\n=1+1;\r\n")
	if got := decode[[]client.RosterEntry](t, w); len(got) != 2 || got[0] != (client.RosterEntry{Name: "Jürgen Groß", Mail: "j@example.org"}) {
		t.Errorf("%+v", got)
	}
	if w := c.do("POST", "/v1/workshops/roster", "name,mail\nada,nowhere\n"); w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "line 2") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}
