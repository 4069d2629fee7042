package api_test

import (
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// fileAgents are guest agents that store uploads. They reject the path "denied".
type fileAgents struct {
	mu      sync.Mutex
	booting bool
	files   map[string]map[string]string
}

func (a *fileAgents) dialer(t *testing.T) func(context.Context, types.NodeID, types.SandboxID, uint16) (net.Conn, error) {
	t.Helper()
	a.files = map[string]map[string]string{}
	return func(ctx context.Context, _ types.NodeID, id types.SandboxID, _ uint16) (net.Conn, error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.booting {
			return nil, errdefs.Unavailablef("booting")
		}
		if a.files[string(id)] == nil {
			a.files[string(id)] = map[string]string{}
		}
		agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			content, err := io.ReadAll(r.Body)
			a.mu.Lock()
			defer a.mu.Unlock()
			if path := r.URL.Query().Get("path"); err != nil || path == "denied" {
				w.WriteHeader(http.StatusForbidden)
			} else {
				a.files[string(id)][path] = string(content)
			}
		}))
		t.Cleanup(agent.Close)
		return (&net.Dialer{}).DialContext(ctx, "tcp", agent.Listener.Addr().String())
	}
}

func TestHandOutReachesLaterParticipants(t *testing.T) {
	agents, dir := &fileAgents{}, t.TempDir()
	configure := func(cfg *server.Config) { cfg.ImageDir, cfg.DialGuest = dir, agents.dialer(t) }
	c := servertest.NewCluster(t, configure)
	host, made := newWorkshop(t, c, client.CreateWorkshopRequest{Name: "python", People: []client.RosterEntry{{Name: "Ada"}, {Name: "Bob"}}, Deadline: time.Now().Add(time.Hour)})
	for _, file := range [][2]string{{"denied", "x"}, {"./task", "draft"}, {"data", ""}, {"~/task", "final"}, {"work", "typo"}, {"work/key", "42"}} {
		if got := decode[[]client.HandOutResult](t, host.do("PUT", "/v1/workshops/python/work?path="+file[0], file[1])); len(got) != 2 || !got[0].Pending || got[0].Error != "" {
			t.Fatalf("hand out %s: %+v", file[0], got)
		}
	}
	for _, step := range []struct {
		method, path string
		want         int
	}{
		{"PUT", "work", http.StatusBadRequest},
		{"PUT", "~", http.StatusBadRequest},
		{"DELETE", "./work/key", http.StatusNoContent},
		{"DELETE", "work/key", http.StatusNotFound},
	} {
		if w := host.do(step.method, "/v1/workshops/python/work?path="+step.path, ""); w.Code != step.want {
			t.Errorf("%+v: %d %s", step, w.Code, w.Body)
		}
	}
	c.Restart(t, configure)
	c.Join(t, c.Node)
	host.handler = c.Handler()
	wantStored := func(files int, bytes int64) {
		t.Helper()
		_, use := c.Cluster.Quotas.Of("course")
		if got, err := os.ReadDir(dir); err != nil || len(got) != files || use.DiskBytes%(1<<20) != bytes {
			t.Errorf("the server has the files %v, %v, and the project uses %d bytes; want %d files of %d bytes", got, err, use.DiskBytes, files, bytes)
		}
	}
	wantStored(3, 6)
	join := func(i int) client.WorkshopSeat {
		id, token := parseWorkshopLink(made.Invitations[i].Link)
		return decode[client.WorkshopSeat](t, host.do("POST", "/v1/workshops/"+id+"/join", text(t, client.JoinWorkshopRequest{Token: token})))
	}
	wantFiles := func(when string, seat client.WorkshopSeat, task string) {
		t.Helper()
		if got := agents.files[seat.Machine]; !maps.Equal(got, map[string]string{"task": task, "data": ""}) {
			t.Errorf("%s: %s has %q", when, seat.Name, got)
		}
	}
	ada := join(0)
	wantFiles("after joining", ada, "final")
	agents.files[ada.Machine]["task"], agents.booting = "solved", true
	bob := join(1)
	agents.booting = false
	var delivering sync.WaitGroup
	c.Workshops.DeliverFiles(t.Context(), &delivering)
	delivering.Wait()
	wantFiles("after a slow boot", bob, "final")
	wantFiles("after returning", join(0), "solved")
	own := &caller{handler: c.Handler(), key: ada.Token}
	for path, want := range map[string]int{"./task": http.StatusOK, "work/key": http.StatusNotFound} {
		if w := own.do("GET", "/v1/workshops/"+made.ID+"/place/handout?path="+path, ""); w.Code != want || want == http.StatusOK && w.Body.String() != "final" {
			t.Errorf("read %s: %d %s", path, w.Code, w.Body)
		}
	}
	wantFiles("after a reset", decode[client.WorkshopSeat](t, own.do("POST", "/v1/workshops/"+made.ID+"/place/reset", "")), "final")
	if w := host.do("DELETE", "/v1/workshops/python", ""); w.Code != http.StatusNoContent {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	wantStored(0, 0)
}
