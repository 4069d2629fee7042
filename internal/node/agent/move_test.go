package agent

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/node/journal"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// bubbles runs a test on two hosts in a synctest bubble.
func bubbles(t *testing.T, f func(m, to *testHost)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m, to := newTestHost(t), newTestHost(t)
		m.near = newPeerNetwork()
		to.near = m.near
		f(m, to)
	})
}

func (n *node) detach(id types.SandboxID, change ...func(*agentv1.DepartRequest)) (*agentv1.Parcel, error) {
	req := &agentv1.DepartRequest{Id: string(id)}
	for _, f := range change {
		f(req)
	}
	resp, err := n.Depart(n.m.t.Context(), req)
	return resp.GetParcel(), err
}

func (n *node) receive(p *agentv1.Parcel, generation int64) error {
	_, err := n.Receive(n.m.t.Context(), &agentv1.ReceiveRequest{
		Parcel: p, Generation: generation, Peers: []*agentv1.Peer{{NodeId: p.GetSandbox().GetNodeId()}},
	})
	return err
}

func (n *node) activate(id types.SandboxID, generation int64) error {
	_, err := n.Arrive(n.m.t.Context(), &agentv1.ArriveRequest{Id: string(id), Generation: generation})
	return err
}

func (n *node) comeBack(id types.SandboxID, generation int64) error {
	_, err := n.Return(n.m.t.Context(), &agentv1.ReturnRequest{Id: string(id), Generation: generation})
	return err
}

func (n *node) forget(id types.SandboxID, below int64) error {
	_, err := n.Forget(n.m.t.Context(), &agentv1.ForgetRequest{Id: string(id), Below: below})
	return err
}

// carry copies a migrating sandbox's checkpoint, if it has one, to another node.
func (n *node) carry(to *node, p *agentv1.Parcel) {
	n.m.t.Helper()
	if p.GetCheckpoint() != nil {
		n.m.check(copyCheckpoint(n.saves, to.saves, p.GetCheckpoint().GetId()))
	}
}

// move takes a sandbox from one node to the other, as a server does.
func (n *node) move(to *node, id types.SandboxID) int64 {
	n.m.t.Helper()
	p, err := n.detach(id)
	n.m.check(err)
	n.carry(to, p)
	gen := p.GetSandbox().GetGeneration() + 1
	n.m.check(to.receive(p, gen))
	n.m.check(to.activate(id, gen))
	n.m.check(n.forget(id, gen))
	return gen
}

// moving is a running sandbox that has departed from one node to another.
type moving struct {
	m, other *testHost
	n, to    *node
	id       types.SandboxID
	parcel   *agentv1.Parcel
	gen      int64 // its generation on the target node
	end      time.Time
}

func departed(m, other *testHost) *moving {
	s := &moving{m: m, other: other, n: m.boot(), to: other.boot()}
	s.id = s.n.create(func(r *agentv1.CreateRequest) {
		r.IdempotencyKey, r.AutoPause, r.AutoResume, r.IdleTimeout, r.Project = "key", true, true, true, "course"
	})
	m.put(s.id, "mem", "disk")
	s.end = s.n.end(s.id)
	var err error
	s.parcel, err = s.n.detach(s.id)
	m.check(err)
	s.gen = s.parcel.GetSandbox().GetGeneration() + 1
	return s
}

// arrive sends Receive and Arrive to the target, and Forget to the source.
func (s *moving) arrive() {
	s.m.check(s.to.receive(s.parcel, s.gen))
	s.m.check(s.to.activate(s.id, s.gen))
	s.m.check(s.n.forget(s.id, s.gen))
}

func TestMove(t *testing.T) {
	for name, check := range map[string]func(*moving){
		"departed": departedSandbox, "received": receivedSandbox, "every step twice": movedTwice, "arrived": arrivedSandbox, "reported": movedReports,
	} {
		t.Run(name, func(t *testing.T) { bubbles(t, func(m, other *testHost) { check(departed(m, other)) }) })
	}
	t.Run("connections end", func(t *testing.T) {
		bubble(t, func(m *testHost) {
			n := m.boot()
			id := n.create()
			conn, err := n.DialGuest(m.t.Context(), id, 80)
			m.check(err)
			_, err = n.detach(id)
			m.check(err)
			if _, err := conn.Read(make([]byte, 1)); err == nil {
				m.t.Error("a connection stayed open after the sandbox departed")
			}
		})
	})
}

// departedSandbox checks a sandbox on its source node: it is frozen, and keeps its resources so that it can return.
func departedSandbox(s *moving) {
	t := s.m.t
	t.Helper()
	if again, err := s.n.detach(s.id); err != nil || again.GetCheckpoint() != nil || !again.GetRunning() {
		t.Errorf("departed again: %v, %v; want the same guest", again, err)
	}
	synctest.Wait()
	s.n.verify()
	if got, want := s.n.jour.Totals().Allocated.Resources.MemoryBytes, small().MemoryBytes; got != want {
		t.Errorf("%d bytes of memory are reserved for its return; want %d", got, want)
	}
	checkMigratingRejects(t, s.n, s.id)
}

// receivedSandbox checks a sandbox that was received but has not arrived yet.
func receivedSandbox(s *moving) {
	t := s.m.t
	t.Helper()
	s.m.check(s.to.receive(s.parcel, s.gen))
	s.to.verify()
	for name, host := range map[string]*testHost{"departed from": s.m, "received by": s.other} {
		if !host.host.Frozen(s.id) {
			t.Errorf("the guest is running (sandbox %s this node); want it frozen", name)
		}
	}
	checkMigratingRejects(t, s.to, s.id)
	if got := s.to.jour.Totals().Allocated; got.Sandboxes != 1 || got.Resources.MemoryBytes != small().MemoryBytes {
		t.Errorf("allocated %+v; want one sandbox of %+v", got, small())
	}
	if err := s.to.comeBack(s.id, 0); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("Return on the target: %v; want a conflict", err)
	}
	if err := s.to.activate(s.id, s.gen-1); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("activation with a stale generation: %v; want a conflict", err)
	}
}

// movedTwice repeats every step, like a server that got no response.
func movedTwice(s *moving) {
	t := s.m.t
	t.Helper()
	for _, step := range []func() error{
		func() error { return s.to.receive(s.parcel, s.gen) },
		func() error { return s.to.activate(s.id, s.gen) },
		func() error { return s.n.forget(s.id, s.gen) },
	} {
		s.m.check(step())
		s.m.check(step())
	}
	if err := s.to.forget(s.id, s.gen); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("Forget of the current copy: %v; want a conflict", err)
	}
}

// arrivedSandbox checks that a sandbox is unchanged on its new node.
func arrivedSandbox(s *moving) {
	t := s.m.t
	t.Helper()
	s.arrive()
	resp, err := s.to.Get(t.Context(), &agentv1.GetRequest{Id: string(s.id)})
	s.m.check(err)
	b := resp.GetSandbox()
	if b.GetState() != agentv1.State_STATE_RUNNING || b.GetNodeId() != string(s.to.NodeID()) || b.GetReceived() || b.GetCheckpointId() != "" ||
		b.GetGeneration() <= s.gen || !b.GetEndAt().AsTime().Equal(s.end) || b.GetMetadata()["who"] != "me" ||
		!b.GetAutoPause() || !b.GetAutoResume() || !b.GetIdleTimeout() || b.GetProject() != "course" || b.GetTimeout().AsDuration() != 5*time.Minute {
		t.Errorf("got %v; want it running on node %s with unchanged settings", b, s.to.NodeID())
	}
	if got := s.other.guestContents(s.id); got != "mem/disk" {
		t.Errorf("guest contents: %q; want memory and disk preserved", got)
	}
	if in := s.other.init(s.id); in.AccessToken != types.AccessToken(s.other.server.secret, s.id) || len(in.EnvVars) != 0 {
		t.Errorf("its agent received %+v; want its token and no variables, which it already has", in)
	}
	if again := s.to.create(func(r *agentv1.CreateRequest) { r.IdempotencyKey = "key" }); again != s.id {
		t.Errorf("its idempotency key maps to %s; want %s", again, s.id)
	}
	if _, err := s.n.DialGuest(t.Context(), s.id, 80); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("dial on the source node: %v; want not found", err)
	}
	c, err := s.to.DialGuest(t.Context(), s.id, 80)
	s.m.check(err)
	s.m.check(c.Close())
	advanceClock(6 * time.Minute)
	if got, want := s.to.state(s.id), "paused: idle for 5m0s"; got != want {
		t.Errorf("after its timeout it is %q; want %q", got, want)
	}
}

// movedReports checks the reports of both nodes, and what remains on the source.
func movedReports(s *moving) {
	t := s.m.t
	t.Helper()
	s.arrive()
	synctest.Wait()
	if got, want := s.m.server.types(s.id), "created started departed forgotten"; got != want {
		t.Errorf("the source reported %q; want %q", got, want)
	}
	if got, want := s.other.server.types(s.id), "received arrived"; got != want {
		t.Errorf("the target reported %q; want %q", got, want)
	}
	s.n.verify()
	s.to.verify()
	if l := s.n.jour.Totals(); l.Allocated != (journal.Amount{}) {
		t.Errorf("%+v is still allocated on the source; want nothing", l.Allocated)
	}
}

// checkMigratingRejects checks that a migrating sandbox rejects all operations except those of its move.
func checkMigratingRejects(tb testing.TB, n *node, id types.SandboxID) {
	tb.Helper()
	ctx := tb.Context()
	_, serr := n.SetTimeout(ctx, &agentv1.SetTimeoutRequest{Id: string(id), Timeout: durationpb.New(time.Minute)})
	_, rerr := n.resumeIt(id)
	_, cerr := n.save(id, "other", kindMemory)
	_, derr := n.DialGuest(ctx, id, 80)
	for what, err := range map[string]error{
		"kill": n.kill(id), "pause": n.pauseIt(id, kindMemory), "set timeout": serr, "resume": rerr, "snapshot": cerr, "dial": derr,
	} {
		if !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "migrating") {
			tb.Errorf("%s: %v", what, err)
		}
	}
}

func TestMovePausedSandbox(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to := m.boot(), other.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		m.check(n.pauseIt(id, kindMemory))
		n.move(to, id)
		if got := to.state(id); got != "paused" {
			t.Errorf("state: %s", got)
		}
		if l := to.jour.Totals(); l.Paused != 1 || l.Allocated.Sandboxes != 0 || l.Allocated.Resources.MemoryBytes != 0 {
			t.Errorf("journal totals: %+v", l)
		}
		_, err := to.resumeIt(id)
		m.check(err)
		if got := other.guestContents(id); got != "mem/disk" {
			t.Errorf("guest contents: %s", got)
		}
		n.verify()
		to.verify()
	})
}

func TestMoveCanceled(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to := m.boot(), other.boot()
		running, paused := n.create(), n.create()
		m.put(running, "mem", "disk")
		m.check(n.pauseIt(paused, kindMemory))
		for id, want := range map[types.SandboxID]string{running: "running", paused: "paused"} {
			p, err := n.detach(id)
			m.check(err)
			n.carry(to, p)
			gen := p.GetSandbox().GetGeneration() + 1
			m.check(to.receive(p, gen))
			m.check(to.forget(id, gen+1))
			if _, err := to.Get(t.Context(), &agentv1.GetRequest{Id: string(id)}); !errors.Is(err, errdefs.ErrNotFound) {
				t.Errorf("Get on the target after Forget: %v", err)
			}
			m.check(n.comeBack(id, gen+5))
			m.check(n.comeBack(id, gen+5)) // repeated request
			if got := n.state(id); got != want {
				t.Errorf("state: %s, want %s", got, want)
			}
			in, _ := n.get(id)
			if got := in.record().Generation; got != gen+5 {
				t.Errorf("generation %d, want %d", got, gen+5)
			}
		}
		if got := m.guestContents(running); got != "mem/disk" {
			t.Errorf("guest contents: %s", got)
		}
		synctest.Wait()
		if got := m.server.types(running); got != "created started departed returned" {
			t.Errorf("reported: %q", got)
		}
		n.verify()
		to.verify()
		if a := to.jour.Totals().Allocated; a != (journal.Amount{}) {
			t.Errorf("something is still allocated: %+v", a)
		}
	})
}

func TestDepartWaitsForConnections(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		grace := func(r *agentv1.DepartRequest) { r.Grace = durationpb.New(30 * time.Second) }
		polite, stubborn, killed := n.create(), n.create(), n.create()
		for id, want := range map[types.SandboxID]time.Duration{polite: 10 * time.Second, stubborn: 30 * time.Second} {
			conn, err := n.DialGuest(t.Context(), id, 80)
			m.check(err)
			go func() {
				if id == polite {
					retry.Wait(t.Context(), 10*time.Second)
					_ = conn.Close()
				}
			}()
			began := time.Now()
			_, err = n.detach(id, grace)
			m.check(err)
			if got := time.Since(began); got != want {
				t.Errorf("departed after %v, want %v", got, want)
			}
		}
		_, err := n.DialGuest(t.Context(), killed, 80)
		m.check(err)
		done := make(chan error, 1)
		go func() {
			_, err := n.detach(killed, grace)
			done <- err
		}()
		advanceClock(time.Second)
		if _, err := n.DialGuest(t.Context(), killed, 80); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("dial of a departing sandbox: %v", err)
		}
		m.check(n.kill(killed))
		if err := <-done; !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("Depart of a killed sandbox: %v", err)
		}
		n.verify()
	})
}

func TestTimeoutDuringMove(t *testing.T) {
	for _, auto := range []bool{false, true} {
		bubbles(t, func(m, other *testHost) {
			t := m.t
			n, to := m.boot(), other.boot()
			id := n.create(func(r *agentv1.CreateRequest) { r.AutoPause = auto })
			p, err := n.detach(id)
			m.check(err)
			gen := p.GetSandbox().GetGeneration() + 1
			m.check(to.receive(p, gen))
			advanceClock(10 * time.Minute)
			if got, there := n.state(id), to.state(id); got != "migrating" || there != "migrating" {
				t.Errorf("states after the expiry: %s, %s", got, there)
			}
			synctest.Wait()
			if got := m.server.types(id); !strings.HasPrefix(got, "created started departed ") {
				t.Errorf("reported: %q", got)
			}
			m.check(to.activate(id, gen))
			want := "deleted: timeout"
			if auto {
				want = "paused"
			}
			if got := to.state(id); got != want {
				t.Errorf("state after arriving past the expiry: %s, want %s", got, want)
			}
			to.verify()
		})
	}
}

func TestMoveSurvivesRestart(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		t := m.t
		n, to := m.boot(), other.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		p, err := n.detach(id)
		m.check(err)
		gen := p.GetSandbox().GetGeneration() + 1
		m.check(to.receive(p, gen))
		n.down()
		to.down()
		n, to = m.boot(), other.boot()
		advanceClock(time.Minute)
		for _, x := range []*node{n, to} {
			if got := x.state(id); got != "migrating" {
				t.Errorf("after a restart: %s", got)
			}
			x.verify()
		}
		m.check(to.activate(id, gen))
		m.check(n.forget(id, gen))
		if got := other.guestContents(id); got != "mem/disk" {
			t.Errorf("guest contents: %s", got)
		}
		n.verify()
		to.verify()
	})
}

func TestUnmovableSandboxes(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		if _, err := n.detach(types.NewSandboxID(n.NodeID())); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("unknown: %v", err)
		}
		in, err := n.creator.admitBuild(t.Context(), "b-1", digestOf("one"), small(), "")
		m.check(err)
		if _, err := n.detach(in.id); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "build b-1") {
			t.Errorf("Depart of a build sandbox: %v", err)
		}
		n.guests.abandon(t.Context(), in)
		id := n.create()
		m.host.OnSave(nil)
		if _, err := n.detach(id, func(r *agentv1.DepartRequest) { r.Grace = durationpb.New(-1) }); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("negative grace: %v", err)
		}
		if got := n.state(id); got != "running" {
			t.Errorf("state: %s", got)
		}
		n.verify()
	})
}
