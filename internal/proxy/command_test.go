package proxy

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agent "github.com/cloister-dev/cloister/internal/guest"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// serveAgent runs a real guest agent in the test sandbox.
func (r *rig) serveAgent(t *testing.T) *agent.Server {
	t.Helper()
	root := t.TempDir()
	if err := os.Mkdir(filepath.Join(root, "etc"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "etc/passwd"), fmt.Appendf(nil, "user:x:%d:%d::%s:/bin/sh\n", os.Getuid(), os.Getgid(), root), 0o600); err != nil {
		t.Fatal(err)
	}
	s, ln := agent.New(agent.Config{Root: root}), listen(t)
	var served sync.WaitGroup
	served.Go(func() { _ = s.Serve(t.Context(), ln) })
	t.Cleanup(served.Wait)
	r.point(testID, GuestAgentPort, ln.Addr().String())
	return s
}

// processes returns a client like that of an SDK, or like that of the CLI.
func (r *rig) processes(t *testing.T, kind string) processconnect.ProcessClient {
	t.Helper()
	c, url := client(t), "http://"+r.addr+"/sandbox/"+string(testID)+"/49983"
	if kind == "SDK" {
		return processconnect.NewProcessClient(c, url, connect.WithProtoJSON())
	}
	c.Transport = &resume.Transport{Next: c.Transport}
	return processconnect.NewProcessClient(c, url)
}

type startedCommand struct {
	*connect.ServerStreamForClient[process.StartResponse]
	selector *process.ProcessSelector
}

func startCommand(t *testing.T, c processconnect.ProcessClient, script string) startedCommand {
	t.Helper()
	s, err := c.Start(t.Context(), &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/bin/sh", Args: []string{"-c", script}}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	if !s.Receive() {
		t.Fatal(s.Err())
	}
	return startedCommand{s, &process.ProcessSelector{Selector: &process.ProcessSelector_Pid{Pid: s.Msg().GetEvent().GetStart().GetPid()}}}
}

// rest describes the remaining events.
func (s startedCommand) rest() string {
	var out, other bytes.Buffer
	for s.Receive() {
		e := s.Msg().GetEvent()
		out.Write(e.GetData().GetStdout())
		other.Write(e.GetData().GetStderr())
		if e.GetEnd() != nil || e.GetStart() != nil {
			fmt.Fprintf(&other, "exit %d", e.GetEnd().GetExitCode())
		}
	}
	if s.Err() != nil {
		other.WriteString("failed")
	}
	return out.String() + other.String()
}

func (s startedCommand) send(t *testing.T, c processconnect.ProcessClient, text string) {
	t.Helper()
	in := &process.ProcessInput{Input: &process.ProcessInput_Stdin{Stdin: []byte(text)}}
	if _, err := c.SendInput(t.Context(), &process.SendInputRequest{Process: s.selector, Input: in}); err != nil {
		t.Fatal(err)
	}
}

// breakingDialer returns connections that break after a random number of bytes, in either direction.
type breakingDialer struct {
	dialer
	most atomic.Int64
	mu   sync.Mutex
	rand *rand.Rand
}

func (d *breakingDialer) DialGuest(ctx context.Context, node types.NodeID, id types.SandboxID, port uint16) (net.Conn, error) {
	conn, err := d.dialer.DialGuest(ctx, node, id, port)
	d.mu.Lock()
	defer d.mu.Unlock()
	c := &breakingConn{Conn: conn}
	c.left.Store(d.rand.Int64N(d.most.Load()))
	return c, err
}

type breakingConn struct {
	net.Conn
	left atomic.Int64
}

func (c *breakingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if left := int(c.left.Add(-int64(n))); left < 0 {
		_ = c.Close()
		return max(n+left, 0), net.ErrClosed
	}
	return n, err
}

func (c *breakingConn) Write(p []byte) (int, error) {
	if left := int(c.left.Add(-int64(len(p)))); left < 0 {
		n, _ := c.Conn.Write(p[:max(len(p)+left, 0)])
		_ = c.Close()
		return n, net.ErrClosed
	}
	return c.Conn.Write(p)
}

func numberedLines(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintln(&b, i+1)
	}
	return b.String()
}

func TestCommandsSurviveBrokenConnections(t *testing.T) {
	for _, kind := range []string{"SDK", "CLI"} {
		t.Run(kind, func(t *testing.T) {
			d := &breakingDialer{rand: rand.New(rand.NewPCG(1, 2))}
			r := newRig(t, func(c *Config) { d.dialer, c.Dialer, c.Logger = c.Dialer, d, nil })
			r.serveAgent(t)
			c := r.processes(t, kind)
			d.most.Store(2500)
			for i := range 15 {
				s := startCommand(t, c, `echo >>starts; read a; read b; echo $a $b $(wc -l <starts); echo e >&2; exit 3`)
				s.send(t, c, "a\n")
				s.send(t, c, "b\n")
				if got, want := s.rest(), fmt.Sprintf("a b %d\ne\nexit 3", i+1); got != want {
					t.Fatalf("got %q, want %q", got, want)
				}
			}
			d.most.Store(resume.Window)
			if got := startCommand(t, c, "seq 800000").rest(); got != numberedLines(800000)+"exit 0" {
				t.Errorf("got %d bytes that end with %q", len(got), got[max(len(got)-40, 0):])
			}
		})
	}
}

func TestWhatEndsACommandStream(t *testing.T) {
	running := types.Route{State: types.StateRunning, Generation: 3}
	for name, tc := range map[string]struct {
		during    types.Route
		init      string
		continues bool
	}{
		"move":            {types.Route{State: types.StateMigrating, Cause: types.CauseMove}, `{"keepStreams":true}`, true},
		"pause to move":   {types.Route{State: types.StatePaused, Cause: types.CauseMove}, `{"keepStreams":true}`, true},
		"pause":           {types.Route{State: types.StatePaused, Cause: types.CauseRequest, AutoResume: true}, `{"keepStreams":true}`, false},
		"kill":            {types.Route{State: types.StateStopped}, `{"keepStreams":true}`, false},
		"unseen rollback": {running, `{}`, false},
	} {
		for _, kind := range []string{"SDK", "CLI"} {
			t.Run(name+" "+kind, func(t *testing.T) {
				r := newRig(t, nil)
				a, c := r.serveAgent(t), r.processes(t, kind)
				s := startCommand(t, c, "read a; echo $a")
				if n := r.proxy.Commands(); (n == 1) != (kind == "SDK") {
					t.Errorf("the proxy counts %d commands", n)
				}
				a.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/init", strings.NewReader(tc.init)))
				r.endWith(testID, tc.during)
				want := "failed"
				if tc.continues {
					time.AfterFunc(50*time.Millisecond, func() { r.set(testID, running) })
					s.send(t, c, "a\n")
					want = "a\nexit 0"
				}
				if got := s.rest(); got != want || r.wakes.Load() > 0 {
					t.Errorf("got %q, want %q; %d resumes", got, want, r.wakes.Load())
				}
			})
		}
	}
}

func TestStreamOfALostSandboxEndsWithItsCause(t *testing.T) {
	lost := types.Route{ID: testID, Node: "aaaaaa", State: types.StateLost, Reason: "its node has not responded"}
	tests := map[string]struct {
		lose func(*rig)
		want string
	}{
		"connection breaks": {func(r *rig) { r.endWith(testID, lost) }, lost.Reason},
		"route changes":     {func(r *rig) { r.set(testID, lost); r.proxy.Changed(lost) }, lost.Reason},
		"node before route": {func(r *rig) { r.proxy.NodeDown(lost.Node) }, "its node is not responding"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.set(testID, types.Route{Node: lost.Node, State: types.StateRunning, Generation: 1})
			r.serveAgent(t)
			s := startCommand(t, r.processes(t, "SDK"), "sleep 600")
			tt.lose(r)
			if s.rest(); connect.CodeOf(s.Err()) != connect.CodeUnavailable || !strings.Contains(s.Err().Error(), tt.want) {
				t.Errorf("got %v", s.Err())
			}
		})
	}
}

func TestCommandWaitsForARestartingNode(t *testing.T) {
	r := newRig(t, nil)
	r.serveAgent(t)
	r.mu.Lock()
	r.dialErr, r.onDial = errdefs.Unavailablef("the node is not connected"), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.dialErr = nil
	}
	r.mu.Unlock()
	if got := startCommand(t, r.processes(t, "SDK"), "echo a").rest(); got != "a\nexit 0" {
		t.Errorf("got %q", got)
	}
}

// connectTo returns the standard output that a new client gets, with "failed" for an error.
func connectTo(t *testing.T, c processconnect.ProcessClient, s startedCommand) string {
	t.Helper()
	again, err := c.Connect(t.Context(), &process.ConnectRequest{Process: s.selector})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = again.Close() }()
	var out strings.Builder
	for again.Receive() {
		out.Write(again.Msg().GetEvent().GetData().GetStdout())
	}
	if again.Err() != nil {
		out.WriteString("failed")
	}
	return out.String()
}

func TestConnectContinuesABrokenStream(t *testing.T) {
	for name, tc := range map[string]struct {
		restart       bool
		between, want string
	}{
		"restart":            {true, "echo two", "two\n"},
		"restart, much lost": {true, "head -c 9000000 /dev/zero", "failed"},
		"disconnect":         {false, "echo two", ""},
	} {
		t.Run(name, func(t *testing.T) {
			r, next := newRig(t, nil), newRig(t, nil)
			a, ln := r.serveAgent(t), listen(t)
			server := &httptest.Server{Listener: ln, Config: &http.Server{Handler: a, ReadHeaderTimeout: time.Minute}}
			server.Start()
			defer server.Close()
			next.point(testID, GuestAgentPort, ln.Addr().String())
			c := next.processes(t, "SDK")
			s := startCommand(t, r.processes(t, "SDK"), "echo one; read a; "+tc.between+"; touch done")
			if !s.Receive() {
				t.Fatal(s.Err())
			}
			if !tc.restart {
				_ = s.Close()
			} else if err := r.stop(); err != nil {
				t.Fatal(err)
			}
			s.send(t, c, "\n")
			startCommand(t, c, "timeout 60 sh -c 'until [ -e done ]; do sleep 0.02; done'").rest()
			if got := connectTo(t, c, s); got != tc.want {
				t.Errorf("the first client gets %.40q, want %q", got, tc.want)
			}
			if got := connectTo(t, c, s); got != "" {
				t.Errorf("the next client gets %.40q", got)
			}
		})
	}
}

func TestDisconnectedCommandIsNotBlocked(t *testing.T) {
	r := newRig(t, nil)
	r.serveAgent(t)
	c := r.processes(t, "SDK")
	_ = startCommand(t, c, "head -c 100000000 /dev/zero; touch done").Close()
	if got := startCommand(t, c, "timeout 60 sh -c 'until [ -e done ]; do sleep 0.02; done'").rest(); got != "exit 0" {
		t.Errorf("got %q", got)
	}
}

func TestOlderAgentGetsACommandOnce(t *testing.T) {
	for _, kind := range []string{"SDK", "CLI"} {
		r, mux := newRig(t, nil), http.NewServeMux()
		var starts atomic.Int64
		mux.HandleFunc(resume.Service, func(http.ResponseWriter, *http.Request) {
			starts.Add(1)
			panic(http.ErrAbortHandler)
		})
		r.listen(t, testID, GuestAgentPort, mux)
		s, err := r.processes(t, kind).Start(t.Context(), &process.StartRequest{})
		if err == nil {
			s.Receive()
			err, _ = s.Err(), s.Close()
		}
		if connect.CodeOf(err) != connect.CodeUnavailable || starts.Load() != 1 {
			t.Errorf("%s: %d starts, %v", kind, starts.Load(), err)
		}
	}
}
