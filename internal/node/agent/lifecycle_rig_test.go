package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/nodes"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// world is a realCluster whose server runs its loops, and whose daemons, hosts and links can fail at any moment.
type world struct {
	*realCluster
	hosts    []*member
	machines []*fake.Host
	// leader is the server's current process, or nil.
	leader     atomic.Pointer[server.Server]
	stopServer func()
	// noStarts makes every start of an existing sandbox fail.
	noStarts atomic.Bool
	requests sync.WaitGroup
	// ran is how long each sandbox has executed during calls of pass.
	ran map[types.SandboxID]time.Duration
	// Each new server gets the quota of the default project, and the jobs.
	quota    types.Quota
	jobs     []job
	stopJobs []func()
	workers  sync.WaitGroup
}

// member is a host of a world.
type member struct {
	*node
	levels  *levels
	crash   *crash
	boots   int
	cutOff  atomic.Bool
	removed bool
}

func withWorld(t *testing.T, hosts int, test func(w *world)) {
	t.Helper()
	withRoom(t, hosts, 100, test)
}

// withRoom is withWorld with the memory and the CPUs for a number of small sandboxes on each host.
func withRoom(t *testing.T, hosts int, room int64, test func(w *world)) {
	t.Helper()
	withCluster(t, 0, 0, func(c *realCluster) {
		w := &world{realCluster: c, ran: map[types.SandboxID]time.Duration{}}
		w.check(c.Records.DeleteNode(c.t.Context(), c.Node.ID))
		w.startServer()
		for i := range hosts {
			m := newTestHost(c.t)
			m.opt.Capacity.MilliCPU, m.opt.Capacity.MemoryBytes = room*small().MilliCPU, room*small().MemoryBytes
			m.cfg.Name, m.cfg.Capacity, m.cfg.VolumesDir, m.near = fmt.Sprint("node", i), m.opt.Capacity, filepath.Join(m.dir, "volumes"), c.peers
			m.logger, w.machines = w.log(m.cfg.Name), append(w.machines, m.host)
			w.hosts = append(w.hosts, &member{node: &node{m: m}, levels: m.withLevels()})
		}
		for _, h := range w.hosts {
			w.startDaemon(h)
		}
		defer w.pass(time.Second) // for the calls in flight
		defer w.killServer()
		test(w)
	})
}

func (w *world) log(name string) *slog.Logger {
	return slog.New(slog.NewTextHandler(w.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})).With(slog.String("host", name))
}

func (w *world) check(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) startServer() {
	w.Restart(w.t, func(cfg *server.Config) {
		cfg.Limits, cfg.Log = servertest.Limits(), w.log("server")
		cfg.NodeFiles = func(id types.NodeID) (*http.Client, error) {
			dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return w.peers.DialPeer(ctx, id, "") }
			return &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}, nil
		}
	})
	w.stopServer = servertest.RunServer(w.t, w.Server)
	w.leader.Store(w.Server)
	w.Server.Cluster.Quotas.Set("", w.quota)
	for _, j := range w.jobs {
		w.runJob(j)
	}
}

// killServer lets no further command of the server reach a node.
func (w *world) killServer() {
	w.leader.Store(nil)
	w.Server.Cluster.Queue.Close()
	for _, stop := range w.stopJobs {
		stop()
	}
	w.stopServer()
	w.requests.Wait()
	w.workers.Wait()
}

func (w *world) crashServer() {
	w.killServer()
	w.startServer()
}

func (w *world) startDaemon(h *member) {
	m, c, boot := h.m, &crash{}, fmt.Sprint("boot", h.boots)
	m.crashes(c)
	m.engine = func(e engine.Engine) engine.Engine { return watchedEngine{crashEngine{e, c}, fake.New(m.host), w} }
	m.cfg.SinceBoot = func() (string, time.Duration) { return boot, time.Duration(time.Now().UnixNano()) }
	n := m.load()
	c.journal = func() { _ = n.jour.Close() }
	l := &link{Agent: n.Agent, w: w, crash: c, cutOff: &h.cutOff}
	n.servers[0].server = l
	n.mover.memberOf = func(context.Context) (types.Member, bool) { return types.Member{Role: types.RoleServer}, true }
	h.node, h.crash = n, c
	h.cutOff.Store(false)
	w.peers.add(n)
	w.check(n.jour.PutImage(w.t.Context(), journal.Image{Digest: digestOf("one"), TemplateID: "small0template0id000"}))
	w.check(n.Recover(w.t.Context()))
	w.Agents.Set(n.NodeID(), l)
	n.run()
	synctest.Wait()
}

// killDaemon lets no further step of the node's process take effect.
func (w *world) killDaemon(h *member) {
	h.crash.mu.Lock()
	h.crash.end()
	h.crash.mu.Unlock()
	w.Agents.Set(h.NodeID(), nil)
	w.peers.mu.Lock()
	delete(w.peers.nodes, h.NodeID())
	w.peers.mu.Unlock()
	w.Nodes.NodeUnreachable(h.NodeID())
	h.down()
}

func (w *world) crashDaemons(hosts ...*member) {
	for _, h := range hosts {
		w.killDaemon(h)
	}
	w.pass(time.Second)
	for _, h := range hosts {
		w.startDaemon(h)
	}
}

func (w *world) cutPower(h *member) {
	w.killDaemon(h)
	for _, id := range h.m.guests() {
		w.check(fake.New(h.m.host).Stop(w.t.Context(), id))
	}
	h.boots++
	w.pass(time.Second)
}

func (w *world) reboot(h *member) {
	ctx, cancel := context.WithTimeout(w.t.Context(), types.DefaultEvacuationDeadline)
	defer cancel()
	h.SaveForShutdown(ctx, true)
	w.cutPower(h)
	w.startDaemon(h)
}

// executing returns the hosts on which a guest of the sandbox executes.
func (w *world) executing(id types.SandboxID) (on []*fake.Host) {
	for _, h := range w.machines {
		all, _ := fake.New(h).List(context.Background())
		if slices.ContainsFunc(all, func(g engine.Guest) bool { return g.ID == id && g.Running }) && !h.Frozen(id) {
			on = append(on, h)
		}
	}
	return on
}

// pass lets time pass.
func (w *world) pass(d time.Duration) {
	for ; d > 0; d -= time.Second {
		elapse(min(d, time.Second))
		for id := range w.ran {
			w.ran[id] += time.Duration(len(w.executing(id))) * min(d, time.Second)
		}
	}
}

func (w *world) await(what string, done func() bool) {
	w.t.Helper()
	for end := time.Now().Add(15 * time.Minute); !done(); w.pass(time.Second) {
		if time.Now().After(end) {
			for id := range w.ran {
				b := w.box(id)
				w.t.Logf("sandbox %s is %s on %s, cause %q, interrupted %t: %s", id, b.State, b.NodeID, b.Cause, b.Interrupted, b.Reason)
			}
			w.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (w *world) awaitState(id types.SandboxID, want types.SandboxState) {
	w.t.Helper()
	w.await("the state "+string(want), func() bool {
		return w.box(id).State == want && (want == types.StateRunning) == (len(w.executing(id)) == 1)
	})
}

// box returns the server's view of a sandbox.
func (w *world) box(id types.SandboxID) *types.Sandbox {
	box, _ := w.Server.Cluster.Index.Get(id)
	return &box
}

func (w *world) home(id types.SandboxID) *member {
	return w.hosts[slices.IndexFunc(w.hosts, func(h *member) bool { return h.NodeID() == w.Server.Cluster.HomeOf(id) })]
}

// option changes the request for a sandbox of a world.
type option func(*world, *sandboxes.CreateRequest)

func withVolume(w *world, req *sandboxes.CreateRequest) {
	v, err := w.Volumes.Create(w.t.Context(), volumes.Request{Name: fmt.Sprint("data", len(w.ran))})
	w.check(err)
	req.Volumes = []volumes.MountRequest{{Volume: v.Name, Path: "/data"}}
}

func withAutoPause(_ *world, req *sandboxes.CreateRequest) { req.AutoPause = true }

// start creates a sandbox whose files are "saved", and gives it a recovery point and the timeout lifeLeft, which is not its original one.
func (w *world) start(options ...option) types.SandboxID {
	req := smallRequest()
	for _, o := range options {
		o(w, &req)
	}
	id := servertest.MustCreate(w.t, w.Cluster, req).ID
	w.check(w.home(id).m.host.SetContents(id, fake.Contents{Memory: "saved", Files: "saved"}))
	w.check(w.pause(id))
	w.check(w.resume(id))
	w.ran[id] = 0
	w.pass(3 * time.Second) // for the replica
	return id
}

const lifeLeft = 6 * time.Hour

func (w *world) pause(id types.SandboxID) error {
	_, err := w.Sandboxes.Pause(w.t.Context(), id, types.CheckpointMemory)
	return err
}

func (w *world) resume(id types.SandboxID) error {
	_, _, err := w.Sandboxes.Connect(w.t.Context(), id, sandboxes.ConnectRequest{Timeout: lifeLeft})
	return err
}

func (w *world) restart(id types.SandboxID) error {
	_, err := w.Sandboxes.Restart(w.t.Context(), id)
	return err
}

func (w *world) recover(id types.SandboxID) error {
	_, err := w.Sandboxes.Recover(w.t.Context(), id, sandboxes.RecoverRequest{Timeout: lifeLeft})
	return err
}

func (w *world) crashGuest(id types.SandboxID) {
	w.check(w.home(id).m.host.Crash(id))
	w.pass(3 * time.Second)
}

func (w *world) startDrain(h *member) {
	_, err := w.Nodes.DrainNode(w.t.Context(), h.cfg.Name, nodes.DrainRequest{All: true})
	w.check(err)
}

func (w *world) drain(h *member) {
	w.startDrain(h)
	w.await("the drain", func() bool { return !w.Server.Cluster.Nodes.SettingsOf()[h.NodeID()].Drain.Active() })
}

func (w *world) uncordon(h *member) error {
	_, err := w.Nodes.UpdateNode(w.t.Context(), h.cfg.Name, nodes.NodeChange{Cordoned: new(false)})
	return err
}

func (w *world) awaitDown(h *member) {
	w.await("the node to be down", func() bool { return w.Server.Cluster.Nodes.IsDown(h.NodeID()) })
}

func (w *world) remove(h *member) {
	w.t.Helper()
	w.check(w.Nodes.RemoveNode(w.t.Context(), h.cfg.Name, false))
	h.removed = true
	w.cutPower(h)
}

// files returns the files of a running sandbox.
func (w *world) files(id types.SandboxID) string {
	got, _ := w.home(id).m.host.Contents(id)
	return got.Files
}
