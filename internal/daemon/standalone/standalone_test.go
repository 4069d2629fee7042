package standalone

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/api"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeOwn is an in-process node built from fakes.
type fakeOwn struct{ *servertest.Node }

func (o fakeOwn) Agent(id types.NodeID) (agentv1connect.AgentServiceClient, bool) {
	return o.Node, id == o.ID
}

func (fakeOwn) DialGuest(context.Context, types.NodeID, types.SandboxID, uint16) (net.Conn, error) {
	return nil, errdefs.Unavailablef("no guest is there")
}

// socket is a root client of a registered node's local API.
type socket struct {
	t    *testing.T
	node *Node
}

func newSocket(t *testing.T) socket {
	t.Helper()
	fake := servertest.NewNode("aaaaaa")
	template, err := servertest.NewCluster(t, nil).Records.Template(t.Context(), "base")
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(template)
	if err != nil {
		t.Fatal(err)
	}
	n, err := New(t.Context(), Config{
		Dir: t.TempDir(), Own: fakeOwn{fake}, History: &servertest.History{}, Log: slog.New(slog.DiscardHandler),
		Limits: cluster.Limits{MaxTimeout: 24 * time.Hour, DefaultResources: servertest.Limits().DefaultResources, SuspectAfter: time.Hour, DownAfter: 2 * time.Hour},
		Templates: func(context.Context, *clusterv1.TemplatesRequest) (*clusterv1.TemplatesResponse, error) {
			return &clusterv1.TemplatesResponse{Version: "1", Templates: [][]byte{text}, Ceilings: []byte("{}")}, nil
		},
		Member:   func() cluster.Membership { return cluster.Membership{Servers: []string{"192.0.2.1:3003"}} },
		Fallback: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) },
	})
	if err != nil {
		t.Fatal(err)
	}
	s := socket{t, n}
	if code, _ := s.ask("GET /v1/sandboxes"); code != http.StatusTeapot {
		t.Errorf("before the node has registered: %d", code)
	}
	if err := n.refreshOnce(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := n.Remember(make([]byte, 32)); err != nil {
		t.Fatal(err)
	}
	n.takeStale()
	resp, err := n.Register(t.Context(), &nodev1.RegisterRequest{
		NodeId: "aaaaaa", Name: "mine", Architecture: "amd64", Engines: []*nodev1.Engine{{Name: "gvisor"}}, Level: int32(types.CurrentLevel),
		Capacity: &agentv1.Resources{MilliCpu: 1 << 40, MemoryBytes: 1 << 60, DiskBytes: 1 << 60}, ImageDigests: []string{servertest.BaseDigest},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.Report(t.Context(), &nodev1.ReportRequest{NodeId: "aaaaaa", Epoch: resp.GetEpoch(), Full: true, Load: fake.Load(), Time: timestamppb.Now()}); err != nil {
		t.Fatal(err)
	}
	return s
}

// ask sends "METHOD PATH BODY" and returns the response.
func (s socket) ask(request string) (int, string) {
	s.t.Helper()
	parts := strings.SplitN(request+" ", " ", 3)
	r := httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2]))
	w := httptest.NewRecorder()
	s.node.ServeHTTP(w, r.WithContext(api.WithLocalAdmin(r.Context())))
	return w.Code, w.Body.String()
}

// TestRejectsClusterOperations checks that a node rejects cluster-wide operations and refers to the server.
func TestRejectsClusterOperations(t *testing.T) {
	s := newSocket(t)
	_, text := s.ask(`POST /v1/sandboxes {"template":"base"}`)
	var box client.Sandbox
	if err := json.Unmarshal([]byte(text), &box); err != nil || box.State != "running" {
		t.Fatalf("%s, %v", text, err)
	}
	gone := string(types.NewSandboxID(types.SandboxID(box.ID).Node()))
	const server = " managed by the cluster: send the request to the server at 192.0.2.1:3003"
	for request, want := range map[string]string{
		`PATCH /v1/nodes/mine {"cordoned":true}`:                     "change node mine: nodes are" + server,
		"POST /v1/nodes/mine/drain {}":                               "drain node mine: nodes are" + server,
		"DELETE /v1/nodes/mine?force=true":                           "remove node mine: only the server can remove nodes", // its sandboxes go on, see below
		"PUT /v1/scheduler {}":                                       "store scheduling policy: scheduling is" + server,
		"DELETE /v1/scheduler":                                       "delete scheduling policy: scheduling is" + server,
		"GET /v1/keys":                                               "list keys: keys are" + server,
		`POST /v1/keys {"name":"a"}`:                                 `create key \"a\": keys are` + server,
		"DELETE /v1/keys/a":                                          "revoke key: keys are" + server,
		`POST /v1/templates {"name":"a","from_template":"base"}`:     `record template \"a\": templates are` + server,
		`PATCH /v1/templates/base {"public":true}`:                   `change template \"base\": templates are` + server,
		`POST /v1/templates/base/push {"destination":"oci:/images"}`: `push template \"base\": templates are managed by the cluster: send the request to the server`,
		"POST /v1/sandboxes/" + box.ID + "/snapshots {}":             "snapshots are managed by the cluster: send the request to the server",
		"POST /v1/sandboxes/" + box.ID + "/fork {}":                  "snapshots are managed by the cluster: send the request to the server",
		"GET /v1/sandboxes/" + gone:                                  "only a server can look up the node of a moved sandbox",
	} {
		if code, text := s.ask(request); code != http.StatusNotImplemented && code != http.StatusServiceUnavailable || !strings.Contains(text, want) {
			t.Errorf("%s: %d %s, want %s", request, code, text, want)
		}
	}
	if code, _ := s.ask("GET /v1/tokens"); code != http.StatusTeapot {
		t.Errorf("tokens: %d", code)
	}
	for _, request := range []string{"pause {}", "resume {}", `timeout {"timeout_seconds":60}`} {
		if code, text := s.ask("POST /v1/sandboxes/" + box.ID + "/" + request); code != http.StatusOK {
			t.Errorf("%s: %d %s", request, code, text)
		}
	}
	if code, text := s.ask("DELETE /v1/sandboxes/" + box.ID); code != http.StatusNoContent {
		t.Errorf("kill: %d %s", code, text)
	}
}

func TestSandboxOfAnotherNode(t *testing.T) {
	code, text := newSocket(t).ask("POST /v1/sandboxes/" + string(types.NewSandboxID("bbbbbb")) + "/resume {}")
	if code != http.StatusNotFound || !strings.Contains(text, "is not on this node: send the request to the server at 192.0.2.1:3003") {
		t.Errorf("%d %s", code, text)
	}
}
