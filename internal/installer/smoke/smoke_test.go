package smoke

import (
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// answer serves JSON by path.
func answer(t *testing.T, by map[string]any) *clientconn.Conn {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v, known := by[r.URL.Path]
		if !known {
			http.NotFound(w, r)
			return
		}
		_ = json.NewEncoder(w).Encode(v) // a disconnected client fails the test anyway
	}))
	t.Cleanup(s.Close)
	cn := clientconn.New(s.URL, "key", "")
	t.Cleanup(cn.Close)
	return cn
}

func TestWithoutSandboxes(t *testing.T) {
	member := func(m client.Membership) map[string]any {
		m.Role, m.Name, m.Servers = "node", "one", []string{"192.0.2.1:3003"}
		return map[string]any{"/v1/status": client.Status{Member: &m}}
	}
	for name, tc := range map[string]struct {
		answers map[string]any
		level   preflight.Level
		want    string
	}{
		"member":         {member(client.Membership{Connected: true}), preflight.LevelOK, "registered with 192.0.2.1:3003"},
		"member cut off": {member(client.Membership{}), preflight.LevelFail, "cannot reach the server"},
		"removed member": {member(client.Membership{Refused: "removed"}), preflight.LevelFail, "removed"},
		"without a node": {map[string]any{"/v1/status": client.Status{}, "/v1/nodes": []client.Node{}, "/v1/proxies": []client.Proxy{}}, preflight.LevelFail, "no node has joined"},
		"a silent proxy": {map[string]any{"/v1/status": client.Status{}, "/v1/nodes": []client.Node{}, "/v1/proxies": []client.Proxy{{Name: "p", State: "silent"}}}, preflight.LevelFail, "it is silent"},
	} {
		found, err := Run(t.Context(), answer(t, tc.answers), func(string) {})
		if err != nil || preflight.Worst(found) != tc.level || !strings.Contains(found[0].Detail, tc.want) {
			t.Errorf("%s: %+v, %v; want %s", name, found, err, tc.want)
		}
	}
}

func TestFailsIfNoNodeIsLeft(t *testing.T) {
	cn := answer(t, map[string]any{"/v1/members": []client.ClusterMember{}})
	found := tryNodes(t.Context(), cn, []client.Node{{ID: "aaaaaa", Name: "a", State: "down"}}, nil, nil)
	if preflight.Worst(found) != preflight.LevelFail {
		t.Errorf("findings %+v, want a failure", found)
	}
}

// Without a connected node, no template can be built. The test must name the nodes instead of waiting for one.
func TestDisconnectedNodes(t *testing.T) {
	cn := answer(t, map[string]any{
		"/v1/status": client.Status{}, "/v1/proxies": []client.Proxy{}, "/v1/nodes": []client.Node{{ID: "aaaaaa", Name: "a", State: "down"}},
	})
	found, err := Run(t.Context(), cn, func(step string) {
		if strings.HasPrefix(step, "waiting") {
			t.Fatalf("unexpected step %q", step)
		}
	})
	if err != nil || len(found) != 2 || found[0].Detail != NotConnected || found[0].Level != preflight.LevelFail || !strings.Contains(found[1].Detail, "no node is connected") {
		t.Errorf("got %+v, %v; want the node, and that none is connected", found, err)
	}
}

// The server needs some seconds to notice that a node has died.
func TestNodeThatJustDied(t *testing.T) {
	cn := answer(t, map[string]any{"/v1/nodes": []client.Node{{ID: "aaaaaa", Name: "a", State: "suspect"}}})
	if found := tryNodes(t.Context(), cn, []client.Node{{ID: "aaaaaa", Name: "a", State: "ready"}}, nil, nil); found[0].Detail != NotConnected {
		t.Errorf("got %+v, want %q", found, NotConnected)
	}
}

// A proxy that is down has its own finding, and must not also fail the test of every node.
func TestSkipsSilentProxy(t *testing.T) {
	s := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(s.Close)
	if err := checkProxies(t.Context(), client.Sandbox{ID: "a"}, []client.Proxy{{Name: "p", State: "silent", Address: s.URL}}, true); err != nil {
		t.Error(err)
	}
}

// lateNodes is a node list that is empty on the first request.
type lateNodes struct{ asked int }

func (l *lateNodes) MarshalJSON() ([]byte, error) {
	l.asked++
	return json.Marshal([]client.Node{{ID: "aaaaaa"}}[:min(l.asked-1, 1)])
}

func TestWaitsForStartingNode(t *testing.T) {
	cn := answer(t, map[string]any{"/v1/nodes": &lateNodes{}, "/v1/members": []client.ClusterMember{{Role: "node", ID: "aaaaaa"}, {Role: "proxy", ID: "bbbbbb"}}})
	if nodes, err := awaitNodes(t.Context(), cn, nil); err != nil || len(nodes) != 1 {
		t.Errorf("got %v, %v; want the node that has joined", nodes, err)
	}
}

// TestWaitsForStartingProxy waits for the first report of a proxy.
func TestWaitsForStartingProxy(t *testing.T) {
	asked := 0
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked++
		state := "absent"
		if asked > 1 {
			state = "ready"
		}
		_ = json.NewEncoder(w).Encode([]client.Proxy{{Name: "p", State: state}}) // a disconnected client fails the test anyway
	}))
	t.Cleanup(s.Close)
	cn := clientconn.New(s.URL, "key", "")
	t.Cleanup(cn.Close)
	if all, err := awaitProxies(t.Context(), cn, false); err != nil || len(all) != 1 || all[0].State != "ready" {
		t.Errorf("%+v, %v", all, err)
	}
}

// TestPorts dials a node at its advertised address.
func TestPorts(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	try := func() preflight.Finding {
		found, err := Run(t.Context(), answer(t, map[string]any{
			"/v1/status": client.Status{Member: &client.Membership{Role: "node", Connected: true}}, "/v1/nodes": []client.Node{{Address: l.Addr().String()}},
		}), func(string) {})
		if err != nil || len(found) != 3 {
			t.Fatalf("%+v, %v", found, err)
		}
		return found[2]
	}
	if f := try(); f.Level != preflight.LevelOK {
		t.Errorf("%+v", f)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if f := try(); f.Level != preflight.LevelFail || !strings.Contains(f.Remedy, "node-address") {
		t.Errorf("closed port: %+v", f)
	}
}

// suspectNodes is a list whose node has not yet reported to a restarted server when it is first requested.
type suspectNodes struct{ requests int }

func (l *suspectNodes) MarshalJSON() ([]byte, error) {
	l.requests++
	return json.Marshal([]client.Node{{ID: "aaaaaa", State: []string{"suspect", "ready"}[min(l.requests-1, 1)]}})
}

func TestNodeAfterServerRestart(t *testing.T) {
	cn := answer(t, map[string]any{"/v1/nodes": &suspectNodes{}, "/v1/members": []client.ClusterMember{{Role: "node", ID: "aaaaaa"}}})
	if nodes, err := awaitNodes(t.Context(), cn, nil); err != nil || len(nodes) != 1 || nodes[0].State != "ready" {
		t.Errorf("got %v, %v; want the node once it is ready", nodes, err)
	}
}
