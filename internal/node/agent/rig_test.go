package agent

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
	rpclink "github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

const (
	mib      = 1 << 20
	template = "tmplbase"
)

func TestMain(m *testing.M) {
	diskclaim.Require()
	goleak.VerifyTestMain(m)
}

func digestOf(name string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(name))) }

func small() types.Resources {
	return types.Resources{MilliCPU: 500, MemoryBytes: 256 * mib, DiskBytes: 1024 * mib}
}

func times(r types.Resources, n int64) types.Resources {
	return types.Resources{MilliCPU: r.MilliCPU * n, MemoryBytes: r.MemoryBytes * n, DiskBytes: r.DiskBytes * n}
}

// testHost is the state that outlives a node's process: guests, networks, images, the journal's file and the server.
type testHost struct {
	t      testing.TB
	dir    string
	host   *fake.Host
	net    *fakeNet
	images *fakeImages
	server *fakeServer
	disk   *fakeDisk
	cfg    Config
	opt    journal.Options
	// guest handles requests in place of the guest agent. The caller closes the body.
	mu    sync.Mutex
	guest func(id types.SandboxID, r *http.Request) (status int, body string)
	// stream handles streaming requests, and returns nil for others.
	stream func(id types.SandboxID, r *http.Request) io.Reader
	inits  map[types.SandboxID]initBody
	silent bool // guests accept connections but never respond
	// loopback, if set, gets the connections that request a port on a guest's loopback.
	loopback func(c net.Conn, r *http.Request)
	dials    int
	stopped  bool // the guests' network stacks do not respond, as during a save
	// engine and saves may wrap the engine and the checkpoint store.
	engine  func(engine.Engine) engine.Engine
	network func(*fakeNet) network
	vms     vms
	cpu     engine.CPUScheduler
	// files may have images with contents; peers and bucket are where artifacts come from.
	files    func(*fakeImages) images
	peers    transfer.Peers
	near     *peerNetwork // replaces peers, and reaches all nodes
	bucket   transfer.Bucket
	sentries sentries
	saves    func(checkpoints) checkpoints
	logger   *slog.Logger
	// local, if set, gets the same reports as server. remember receives the token secret.
	local    *fakeServer
	remember func([]byte) error
}

func newTestHost(tb testing.TB) *testHost {
	tb.Helper()
	m := &testHost{
		t: tb, dir: tb.TempDir(), host: fake.NewHost(), net: newFakeNet(), images: &fakeImages{have: map[string]store.Image{}},
		server: &fakeServer{secret: []byte("0123456789abcdef0123456789abcdef")}, inits: map[types.SandboxID]initBody{},
		opt:    journal.Options{Capacity: times(small(), 100), NoReserve: true, OnPut: func(r *journal.Record) { checkRecord(tb, r) }},
		engine: func(e engine.Engine) engine.Engine { return e }, saves: func(c checkpoints) checkpoints { return c },
		network: func(f *fakeNet) network { return f }, files: func(f *fakeImages) images { return f },
		cfg: Config{ScratchDir: "/scratch", Name: "one", MaxPrestarted: 12, ReportInterval: 5 * time.Second, MemoryPressure: func() bool { return false }},
	}
	m.disk = &fakeDisk{}
	m.disk.freeMiB.Store(ampleMiB)
	started := time.Now()
	m.stream = func(types.SandboxID, *http.Request) io.Reader { return nil }
	m.cfg.SinceBoot = func() (string, time.Duration) { return "boot", time.Since(started) }
	m.images.add("one")
	return m
}

// ampleMiB is the free space of a disk that no test fills.
const ampleMiB = 1 << 30

// fakeDisk is the disk of a test's host. Set reserve and used before the node boots.
type fakeDisk struct {
	freeMiB atomic.Int64
	reserve int64
	used    float64
}

func (d *fakeDisk) Free() (int64, error) { return d.freeMiB.Load() * mib, nil }

func (d *fakeDisk) Used() float64 { return d.used }

// setFull leaves half of the reserve free, or ample space.
func (d *fakeDisk) setFull(full bool) {
	if d.freeMiB.Store(ampleMiB); full {
		d.freeMiB.Store(d.reserve / 2 / mib)
	}
}

// node is one process of the node.
type node struct {
	*Agent
	m      *testHost
	stop   context.CancelFunc
	ended  chan struct{}
	jour   *journal.Journal
	closed bool
}

// boot starts the node's process, as after a reboot or a daemon restart.
func (m *testHost) boot() *node {
	m.t.Helper()
	n := m.load()
	if m.near != nil {
		m.near.add(n)
	}
	if err := n.Recover(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
	n.run()
	return n
}

// load creates the node without calling Recover and Run.
func (m *testHost) load() *node {
	m.t.Helper()
	j, err := journal.Open(m.t.Context(), filepath.Join(m.dir, "journal.db"), m.opt)
	if err != nil {
		m.t.Fatal(err)
	}
	m.net.restart()
	saves, err := checkpoint.New(filepath.Join(m.dir, "snapshots"), nil)
	if err != nil {
		m.t.Fatal(err)
	}
	var local nodev1connect.NodeServiceClient
	if m.local != nil {
		local = m.local
	}
	others := m.peers
	if others == nil && m.near != nil {
		others = dialsAs{m.near, j.NodeID()}
	}
	disk := pressure.NewDisk(pressure.DiskConfig{
		Node: m.cfg.Name, Storage: loopfs.Settings{DataDir: m.dir}, ScratchDir: m.cfg.ScratchDir, Reserve: m.disk.reserve, Meter: m.disk,
	})
	a, err := New(m.cfg, Deps{
		Disk: disk, Local: local, RememberSecret: m.remember, MemberOf: rpclink.MemberFrom,
		Journal: j, Engine: m.engine(fake.New(m.host)), Network: m.network(m.net), Images: m.files(m.images), Peers: others, Bucket: m.bucket, Snapshots: m.saves(saves), Server: m.server,
		Dial: m.dial, Registerer: prometheus.NewRegistry(), Logger: m.logger, Sentries: m.sentries, VMs: m.vms, CPU: m.cpu,
	})
	if err != nil {
		m.t.Fatal(err)
	}
	n := &node{Agent: a, m: m, jour: j, ended: make(chan struct{})}
	m.t.Cleanup(n.down)
	return n
}

func (n *node) run() {
	ctx, cancel := context.WithCancel(context.Background())
	n.stop = cancel
	go func() {
		defer close(n.ended)
		if err := n.Run(ctx); err != nil {
			n.m.t.Error(err)
		}
	}()
	n.eventually("registered", func() bool { return n.guests.secret.Load() != nil })
}

// down stops the process and leaves the sandboxes running.
func (n *node) down() {
	if n.closed {
		return
	}
	n.closed = true
	if n.stop != nil {
		n.stop()
		<-n.ended
	}
	if err := n.jour.Close(); err != nil {
		n.m.t.Error(err)
	}
}

// eventually waits until the condition holds. In a synctest bubble, waiting costs no time.
func (n *node) eventually(what string, ok func() bool) {
	n.m.t.Helper()
	for range 20000 {
		if ok() {
			return
		}
		t := time.NewTimer(time.Millisecond)
		<-t.C
	}
	n.m.t.Fatalf("timed out waiting for: %s", what)
}

func request() *agentv1.CreateRequest {
	return &agentv1.CreateRequest{
		TemplateId: template, TemplateName: "base", ImageDigest: digestOf("one"), Resources: wire.ResourcesToWire(small()),
		Metadata: map[string]string{"who": "me"}, Env: map[string]string{"A": "1"}, Timeout: durationpb.New(5 * time.Minute),
		Secure: true, AllowInternet: true,
	}
}

// create creates a sandbox and returns its id.
func (n *node) create(change ...func(*agentv1.CreateRequest)) types.SandboxID {
	n.m.t.Helper()
	req := request()
	for _, f := range change {
		f(req)
	}
	resp, err := n.Create(context.Background(), req)
	if err != nil {
		n.m.t.Fatal(err)
	}
	if s := resp.GetSandbox().GetState(); s != agentv1.State_STATE_RUNNING {
		n.m.t.Fatalf("created sandbox is %v", s)
	}
	return types.SandboxID(resp.GetSandbox().GetId())
}

func (n *node) state(id types.SandboxID) string {
	resp, err := n.Get(context.Background(), &agentv1.GetRequest{Id: string(id)})
	if err != nil {
		return err.Error()
	}
	s := strings.ToLower(strings.TrimPrefix(resp.GetSandbox().GetState().String(), "STATE_"))
	if r := resp.GetSandbox().GetReason(); r != "" {
		s += ": " + r
	}
	return s
}

func (n *node) kill(id types.SandboxID) error {
	_, err := n.Kill(context.Background(), &agentv1.KillRequest{Id: string(id), Reason: "killed"})
	return err
}

// guests returns the IDs of the host's guests.
func (m *testHost) guests() []types.SandboxID {
	list, err := fake.New(m.host).List(context.Background())
	if err != nil {
		m.t.Fatal(err)
	}
	var ids []types.SandboxID
	for _, g := range list {
		ids = append(ids, g.ID)
	}
	return ids
}

// verify checks that the journal's totals, guests, networks and records agree. No operation may be in flight.
func (n *node) verify() {
	n.m.t.Helper()
	recs, err := n.jour.Records(context.Background())
	if err != nil {
		n.m.t.Fatal(err)
	}
	var want []types.SandboxID
	var sum types.Resources
	owned := map[string]bool{}
	for _, r := range recs {
		sum = sum.Add(r.Held())
		if r.RecoveryPoint.Exists() {
			owned[r.RecoveryPoint.Checkpoint] = true
		}
		switch {
		case r.State == types.StatePaused:
			owned[r.Checkpoint] = true
			want = append(want, n.residentIDs(r.ID)...)
		case r.State == types.StateMigrating:
			switch {
			case r.Received && isLiveMove(&r), isLiveMove(&r) && slices.Contains(n.m.guests(), r.ID): // a departed guest may have exited
				want = append(want, r.ID)
			case !isLiveMove(&r):
				owned[r.Checkpoint] = true
			}
		case !r.State.Ended():
			want = append(want, r.ID)
		}
	}
	n.eventually("obsolete checkpoints to be deleted", func() bool { return len(n.pauses()) <= len(owned) })
	for _, id := range n.pauses() {
		if !owned[id] {
			n.m.t.Errorf("checkpoint %s has no owner", id)
		}
		delete(owned, id)
	}
	for id := range owned {
		n.m.t.Errorf("pause checkpoint %q is missing", id)
	}
	slices.Sort(want)
	if diff := cmp.Diff(want, n.m.guests()); diff != "" {
		n.m.t.Errorf("guests (-records +host):\n%s", diff)
	}
	if diff := cmp.Diff(want, n.m.net.ids()); diff != "" {
		n.m.t.Errorf("networks (-records +host):\n%s", diff)
	}
	if got := n.jour.Totals().Allocated.Resources; got != sum {
		n.m.t.Errorf("allocated %+v, records add up to %+v", got, sum)
	}
	if w, age := n.guests.limiter.Waiting(); w != 0 {
		n.m.t.Errorf("%d creates are still queued, for %v", w, age)
	}
}

// pauses returns the checkpoints that sandboxes are paused in, and their recovery points.
func (n *node) pauses() (ids []string) {
	for _, m := range n.saves.List() {
		if m.Pause {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// truncate empties every file of a directory.
func (m *testHost) truncate(dir string) {
	m.t.Helper()
	list, err := os.ReadDir(dir)
	if err != nil {
		m.t.Fatal(err)
	}
	for _, e := range list {
		if err := os.Truncate(filepath.Join(dir, e.Name()), 0); err != nil {
			m.t.Fatal(err)
		}
	}
}

// removeAll deletes a path in the host's directory.
func (m *testHost) removeAll(name ...string) {
	m.t.Helper()
	if err := os.RemoveAll(filepath.Join(append([]string{m.dir}, name...)...)); err != nil {
		m.t.Fatal(err)
	}
}

// dial connects to a guest on the host, like the kernel.
func (m *testHost) dial(ctx context.Context, _, address string) (net.Conn, error) {
	ap, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	id, ok := m.net.owner(ap.Addr())
	running := false
	if list, err := fake.New(m.host).List(ctx); err == nil {
		for _, g := range list {
			running = running || g.ID == id && g.Running
		}
	}
	m.mu.Lock()
	m.dials++
	silent, stopped := m.silent, m.stopped
	m.mu.Unlock()
	if stopped {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if !ok || !running || ap.Port() == 1 {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	near, far := net.Pipe()
	go m.serve(id, far, silent)
	return near, nil
}

func (m *testHost) serve(id types.SandboxID, c net.Conn, silent bool) {
	defer func() { _ = c.Close() }()
	r := bufio.NewReader(c)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		if silent {
			_, _ = io.Copy(io.Discard, c)
			return
		}
		if req.URL.Path == "/loopback" && m.loopback != nil {
			m.loopback(c, req)
			return
		}
		resp := &http.Response{ProtoMajor: 1, ProtoMinor: 1, Request: req}
		if body := m.stream(id, req); body != nil {
			resp.StatusCode, resp.ContentLength, resp.TransferEncoding, resp.Body = http.StatusOK, -1, []string{"chunked"}, io.NopCloser(body)
		} else {
			status, body := m.answer(id, req)
			resp.StatusCode, resp.ContentLength, resp.Body = status, int64(len(body)), io.NopCloser(strings.NewReader(body))
		}
		resp.Header = headersOf(req, resp.StatusCode)
		if err := resp.Write(c); err != nil {
			return
		}
	}
}

func (m *testHost) answer(id types.SandboxID, r *http.Request) (int, string) {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.guest != nil {
		if status, text := m.guest(id, r); status != 0 {
			return status, text
		}
	}
	switch r.Method + " " + r.URL.Path {
	case "GET /health":
		return http.StatusNoContent, ""
	case "POST /init":
		b := m.inits[id] // omitted identity fields keep their values
		b.AccessToken, b.EnvVars, b.DefaultUser, b.DefaultWorkdir = "", nil, "", ""
		if err := json.Unmarshal(body, &b); err != nil {
			return http.StatusBadRequest, err.Error()
		}
		m.inits[id] = b
		return http.StatusNoContent, ""
	case "GET /logs":
		if want := m.inits[id].AccessToken; r.Header.Get("X-Access-Token") != want {
			return http.StatusUnauthorized, `{"code":401,"message":"wrong token"}`
		}
		return http.StatusOK, `[{"time":"2000-01-01T00:00:00Z","level":"info","logger":"envd","message":"early"},
			{"time":"2100-01-01T00:00:00Z","level":"odd","message":"late","fields":{"a":"b"}}]`
	}
	return http.StatusNotFound, ""
}

func (m *testHost) onGuest(f func(id types.SandboxID, r *http.Request) (int, string)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.guest = f
}

func (m *testHost) init(id types.SandboxID) initBody {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.inits[id]
}

// bubble runs a test on a host in a synctest bubble.
func bubble(t *testing.T, f func(m *testHost)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(newTestHost(t)) })
}
