package matrix_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	project       = "team"
	network       = "backend"
	lifetime      = 3600 // seconds
	trafficHeader = "E2b-Traffic-Access-Token"
)

// fixture is a cluster with a project. New sandboxes run on its first node; remotePeer runs on the second.
type fixture struct {
	cluster    *harness.Cluster
	api        *client.Client // in the project
	http       *http.Client   // on the server
	internet   *internet
	key        string
	remotePeer *subject
	names      int
	// hostRoot is the setting host-paths of all nodes.
	hostRoot string
	// template, if set, replaces base and starts the probe.
	template string
}

func newFixture(t *testing.T, more ...string) *fixture {
	t.Helper()
	secure, caFile := newHTTPSServer(t)
	hostRoot := t.TempDir()
	flags := []string{"--host-paths", hostRoot, "--node-heartbeat", "300ms", "--idle-cpu", "0", "--resolvers", resolverAddr, "--egress-ca-file", caFile}
	flags = append(flags, "--node-down-after", "1m") // that ends streams, and a busy host restarts slowly
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Programs: []string{"testdata/probe"}, Flags: append(flags, more...)})
	f := &fixture{cluster: c, hostRoot: hostRoot, internet: newInternet(t, c, secure), api: c.Client().WithProject(project), http: c.Server.HTTP()}
	t.Cleanup(f.http.CloseIdleConnections)
	_, err := c.Client().CreateProject(t.Context(), client.CreateProjectRequest{Name: project})
	must(t, err)
	_, err = f.api.CreateNetwork(t.Context(), network)
	must(t, err)
	key, err := f.api.CreateKey(t.Context(), client.CreateKeyRequest{Name: "matrix", Role: "sandboxes"})
	must(t, err)
	f.key = key.Secret
	f.cordon(t, c.Nodes[0], true)
	f.remotePeer = f.start(t, peerRequest())
	f.cordon(t, c.Nodes[0], false)
	f.cordon(t, c.Nodes[1], true)
	return f
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) cordon(t *testing.T, m *harness.Machine, cordoned bool) {
	t.Helper()
	_, err := f.cluster.Client().UpdateNode(t.Context(), m.Name, client.UpdateNodeRequest{Cordoned: &cordoned})
	must(t, err)
}

func (f *fixture) setQuota(t *testing.T, sandboxes int64) {
	t.Helper()
	_, err := f.cluster.Client().UpdateProject(t.Context(), project, client.UpdateProjectRequest{Quota: client.QuotaUpdate{Sandboxes: &sandboxes}})
	must(t, err)
}

func (f *fixture) newName() string {
	f.names++
	return fmt.Sprintf("name-%d", f.names)
}

// createRequest is the body of the E2B API's create, the only one that can close ports.
type createRequest struct {
	TemplateID   string            `json:"templateID"`
	Timeout      int               `json:"timeout"`
	AutoPause    bool              `json:"autoPause"`
	IdleTimeout  bool              `json:"idleTimeout"`
	Metadata     map[string]string `json:"metadata,omitempty"`
	VolumeMounts []volumeMount     `json:"volumeMounts,omitempty"`
	Network      struct {
		AllowPublicTraffic *bool           `json:"allowPublicTraffic,omitempty"`
		AllowOut           []string        `json:"allowOut,omitempty"`
		DenyOut            []string        `json:"denyOut,omitempty"`
		Rules              json.RawMessage `json:"rules,omitempty"`
	} `json:"network"`
	IAM json.RawMessage `json:"iam,omitempty"`
}

type volumeMount struct {
	Name string `json:"name"`
	Path string `json:"path"`
}

func baseRequest() createRequest {
	return createRequest{TemplateID: "base", Timeout: lifetime, AutoPause: true}
}

func peerRequest() createRequest {
	r := baseRequest()
	r.Metadata = map[string]string{types.KeyNetwork: network}
	return r
}

// subject is a sandbox that runs the probe.
type subject struct {
	*fixture     `json:"-"`
	ID           string `json:"sandboxID"`
	AccessToken  string `json:"envdAccessToken"`
	TrafficToken string `json:"trafficAccessToken"`

	name     string
	request  createRequest
	features []feature
	// streamsEnd is endsStreams of the operation under test.
	streamsEnd bool
}

// newSubject starts a sandbox with the features.
func (f *fixture) newSubject(t *testing.T, features []feature) *subject {
	t.Helper()
	plan := &subject{fixture: f, name: f.newName(), request: baseRequest()}
	for _, ft := range features {
		if ft.request != nil {
			ft.request(t, plan)
		}
	}
	s := f.start(t, plan.request)
	s.name, s.request, s.features = plan.name, plan.request, features
	for _, ft := range features {
		if ft.setup != nil {
			ft.setup(t, s)
		}
	}
	return s
}

// mount adds a new volume to the create request. It returns a request for another sandbox with that volume.
func (s *subject) mount(t *testing.T, path string, shared bool) createRequest {
	t.Helper()
	volume, err := s.api.CreateVolume(t.Context(), client.CreateVolumeRequest{Name: s.newName(), Shared: shared})
	must(t, err)
	t.Cleanup(func() { // after its sandboxes; a drain would move it
		s.cluster.Wait("the volume to be deleted", func(context.Context) bool { return s.api.DeleteVolume(context.Background(), volume.Name) == nil })
	})
	other := baseRequest()
	other.VolumeMounts = []volumeMount{{volume.Name, path}}
	s.request.VolumeMounts = append(s.request.VolumeMounts, other.VolumeMounts...)
	return other
}

// start creates a sandbox and starts the probe in it.
func (f *fixture) start(t *testing.T, r createRequest) *subject {
	t.Helper()
	s, err := f.create(t, r)
	must(t, err)
	s.startProbe(t)
	return s
}

func (s *subject) startProbe(t *testing.T) {
	t.Helper()
	if s.template != "" {
		s.eventually(t, "ok", "", "ok")
		return
	}
	if out, code := s.cluster.Server.CLI(t.Context(), "--project", project, "sandbox", "exec", "-u", "root", s.ID, "/bin/probe >/tmp/probe.log 2>&1 &"); code != 0 {
		t.Fatalf("start the probe: exit code %d, %s", code, out)
	}
	defer func() {
		if t.Failed() {
			t.Log(s.cluster.Server.CLI(t.Context(), "--project", project, "sandbox", "exec", s.ID, "cat /tmp/probe.log /proc/[0-9]*/stat /proc/net/tcp*"))
		}
	}()
	s.eventually(t, "ok", "", "ok")
}

// connect returns an existing sandbox with its tokens.
func (f *fixture) connect(t *testing.T, id string) (*subject, error) {
	t.Helper()
	return f.open(t, "/sandboxes/"+id+"/connect", map[string]int{"timeout": lifetime})
}

func (f *fixture) create(t *testing.T, r createRequest) (*subject, error) {
	t.Helper()
	if f.template != "" && r.TemplateID == "base" {
		r.TemplateID = f.template
	}
	return f.open(t, "/sandboxes", r)
}

// open posts to a route of the E2B API that responds with a sandbox. The end of the test kills that sandbox.
func (f *fixture) open(t *testing.T, path string, request any) (*subject, error) {
	t.Helper()
	body, err := json.Marshal(request)
	must(t, err)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://127.0.0.1:3000"+path, bytes.NewReader(body))
	must(t, err)
	req.Header = http.Header{"X-Api-Key": {f.key}, "Content-Type": {"application/json"}}
	status, response := f.do(req)
	s := &subject{fixture: f}
	if status/100 != 2 || json.Unmarshal([]byte(response), s) != nil {
		return nil, fmt.Errorf("POST %s: %d %s", path, status, response)
	}
	t.Cleanup(func() { _ = f.api.KillSandbox(context.Background(), s.ID) })
	return s, nil
}

// do returns the status and body of the response, or 0 and the error.
func (f *fixture) do(req *http.Request) (status int, body string) {
	resp, err := f.http.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = resp.Body.Close() }()
	text, _ := io.ReadAll(resp.Body) // callers compare it
	return resp.StatusCode, string(text)
}

// send sends a request to a port of the sandbox through the proxy.
func (s *subject) send(t *testing.T, port, path string, header http.Header) (status int, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:3002"+path, http.NoBody)
	must(t, err)
	req.Header = header
	req.Header.Set("E2b-Sandbox-Id", s.ID)
	req.Header.Set("E2b-Sandbox-Port", port)
	return s.do(req)
}

// call calls a function of the probe.
func (s *subject) call(t *testing.T, function, arg string) (status int, body string) {
	t.Helper()
	return s.send(t, "8000", "/"+function+"?arg="+url.QueryEscape(arg), http.Header{trafficHeader: {s.TrafficToken}})
}

func (s *subject) responds(t *testing.T) bool {
	t.Helper()
	status, _ := s.call(t, "ok", "")
	return status == http.StatusOK
}

func (s *subject) want(t *testing.T, function, arg, want string) {
	t.Helper()
	if status, got := s.call(t, function, arg); status != http.StatusOK || got != want {
		t.Fatalf("%s %s in %s: %d %q; want %q", function, arg, s.ID, status, got, want)
	}
}

func (s *subject) eventually(t *testing.T, function, arg, want string) {
	t.Helper()
	harness.Eventually(t, func(context.Context) error {
		if _, got := s.call(t, function, arg); got != want {
			return fmt.Errorf("%s %s in %s: %q; want %q", function, arg, s.ID, got, want)
		}
		return nil
	})
}

func (s *subject) get(t *testing.T) client.Sandbox {
	t.Helper()
	b, err := s.api.GetSandbox(t.Context(), s.ID)
	must(t, err)
	return b
}

func (s *subject) await(t *testing.T, what string, ok func(*client.Sandbox) bool) {
	t.Helper()
	harness.Eventually(t, func(context.Context) error {
		if b := s.get(t); !ok(&b) {
			return fmt.Errorf("%s: the sandbox is %s (%s)", what, b.State, b.Reason)
		}
		return nil
	})
}
