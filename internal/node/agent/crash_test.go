package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/transfer"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

var errCrashed = errors.New("the process is gone")

// crash simulates a process crash at one step: that step and all later ones have no effect. Steps are the process's changes to the host,
// and each journal write happens between two of them.
type crash struct {
	mu      sync.Mutex
	armed   bool
	at      int // the step that does not happen; negative for none
	after   bool
	steps   []string
	gone    bool
	journal func()
}

// step counts a step, and reports whether the process is gone before it.
func (c *crash) step(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.gone {
		return errCrashed
	}
	if !c.armed {
		return nil
	}
	c.steps = append(c.steps, name)
	if len(c.steps)-1 == c.at && !c.after {
		c.end()
		return errCrashed
	}
	return nil
}

// did crashes the process after a step has taken effect.
func (c *crash) did() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.armed && !c.gone && len(c.steps)-1 == c.at && c.after {
		c.end()
	}
}

func (c *crash) end() {
	c.gone = true
	c.journal()
}

// arm starts counting steps. Everything after the crash step has no effect.
func (c *crash) arm(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.armed, c.gone = on, !on
}

// crashes wraps the dependencies of the host's next process in a crash.
func (m *testHost) crashes(c *crash) {
	m.engine = func(e engine.Engine) engine.Engine { return crashEngine{e, c} }
	m.saves = func(s checkpoints) checkpoints { return crashSaves{s, c} }
	m.network = func(f *fakeNet) network { return crashNet{f, c} }
}

// crashEngine, crashSaves and crashNet wrap the agent's dependencies in a crash.
type crashEngine struct {
	engine.Engine
	c *crash
}

func (e crashEngine) Start(ctx context.Context, s engine.Spec) error {
	if err := e.c.step("start guest"); err != nil {
		return err
	}
	defer e.c.did()
	return e.Engine.Start(ctx, s)
}

func (e crashEngine) Stop(ctx context.Context, id types.SandboxID) error {
	if err := e.c.step("stop guest"); err != nil {
		return err
	}
	defer e.c.did()
	return e.Engine.Stop(ctx, id)
}

func (e crashEngine) Save(ctx context.Context, id types.SandboxID, s engine.SaveSpec) (engine.Saved, error) {
	if err := e.c.step("save guest"); err != nil {
		return engine.Saved{}, err
	}
	defer e.c.did()
	return e.Engine.Save(ctx, id, s)
}

func (e crashEngine) Thaw(ctx context.Context, id types.SandboxID) error {
	if err := e.c.step("thaw guest"); err != nil {
		return err
	}
	defer e.c.did()
	return e.Engine.Thaw(ctx, id)
}

type crashSaves struct {
	checkpoints
	c *crash
}

func (s crashSaves) Begin(id string) (*checkpoint.Staging, error) {
	if err := s.c.step("begin checkpoint"); err != nil {
		return nil, err
	}
	defer s.c.did()
	return s.checkpoints.Begin(id)
}

func (s crashSaves) Commit(st *checkpoint.Staging, m checkpoint.Manifest) (checkpoint.Manifest, error) {
	if err := s.c.step("commit checkpoint"); err != nil {
		return m, err
	}
	defer s.c.did()
	return s.checkpoints.Commit(st, m)
}

func (s crashSaves) Remove(id string) error {
	if err := s.c.step("remove checkpoint"); err != nil {
		return err
	}
	defer s.c.did()
	return s.checkpoints.Remove(id)
}

type crashNet struct {
	*fakeNet
	c *crash
}

func (f crashNet) Acquire(ctx context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error) {
	if err := f.c.step("acquire network"); err != nil {
		return guestnet.Attachment{}, err
	}
	defer f.c.did()
	return f.fakeNet.Acquire(ctx, id, p)
}

func (f crashNet) Release(ctx context.Context, id types.SandboxID) error {
	if err := f.c.step("release network"); err != nil {
		return err
	}
	defer f.c.did()
	return f.fakeNet.Release(ctx, id)
}

// TestKilledAtEachStep crashes the node's process before and after each step of each operation, with and without a host reboot. The next
// process must find the sandbox in either its old or its new state.
func TestKilledAtEachStep(t *testing.T) {
	running := func(*node, types.SandboxID) error { return nil }
	paused := func(n *node, id types.SandboxID) error { return n.pauseIt(id, kindMemory) }
	departed := func(n *node, id types.SandboxID) error { _, err := n.detach(id); return err }
	var comes incomingSandbox
	for name, c := range map[string]struct {
		prepare func(*node, types.SandboxID) error
		act     func(*node, types.SandboxID) error
		// old and acted are the allowed states, as "state memory/files".
		old, acted string
		steps      string
	}{
		"pause": {
			running, func(n *node, id types.SandboxID) error { return n.pauseIt(id, kindMemory) }, "running new/new", "paused new/new",
			"begin checkpoint, save guest, commit checkpoint, stop guest, release network",
		},
		"pause of files": {
			running, func(n *node, id types.SandboxID) error { return n.pauseIt(id, kindFiles) }, "running new/new", "paused /new",
			"begin checkpoint, save guest, commit checkpoint, stop guest, release network",
		},
		"resume": {
			paused, func(n *node, id types.SandboxID) error { _, err := n.resumeIt(id); return err }, "paused new/new", "running new/new",
			"acquire network, start guest",
		},
		"pause that leaves the guest": {
			running, func(n *node, id types.SandboxID) error { return n.pauseIt(id, kindMemory) }, "running new/new", "paused new/new",
			"begin checkpoint, save guest, commit checkpoint",
		},
		"resume of a guest that was left": {
			paused, func(n *node, id types.SandboxID) error { _, err := n.resumeIt(id); return err }, "paused new/new", "running new/new",
			"thaw guest",
		},
		"snapshot": {
			running, func(n *node, id types.SandboxID) error { _, err := n.save(id, "later", kindMemory); return err }, "running new/new", "running new/new",
			"begin checkpoint, save guest, commit checkpoint",
		},
		"snapshot while paused": {
			paused, func(n *node, id types.SandboxID) error { _, err := n.save(id, "later", kindMemory); return err }, "paused new/new", "paused new/new",
			"begin checkpoint, commit checkpoint",
		},
		"rollback": {
			running, func(n *node, id types.SandboxID) error { return n.rewind(id, "snap") }, "running new/new", "running old/old",
			"begin checkpoint, commit checkpoint, stop guest, release network, acquire network, start guest",
		},
		"rollback while paused": {
			paused, func(n *node, id types.SandboxID) error { return n.rewind(id, "snap") }, "paused new/new", "running old/old, paused old/old",
			"begin checkpoint, commit checkpoint, acquire network, start guest, remove checkpoint",
		},
		"kill while paused": {
			paused, func(n *node, id types.SandboxID) error { return n.kill(id) }, "paused new/new", "deleted: killed",
			"stop guest, release network, remove checkpoint",
		},
		"depart": {
			running, departed, "running new/new", "departed new/new",
			"",
		},
		"return": {
			departed, func(n *node, id types.SandboxID) error { return n.comeBack(id, 0) }, "departed new/new", "running new/new",
			"thaw guest",
		},
		"forget on source": {
			departed, func(n *node, id types.SandboxID) error { return n.forget(id, 0) }, "departed new/new", "none",
			"stop guest, release network",
		},
		"receive": {
			comes.bring, func(n *node, _ types.SandboxID) error { return n.receive(comes.parcel, comes.generation) }, "none", "received new/new",
			"acquire network, start guest",
		},
		"arrive": {
			comes.receive, func(n *node, id types.SandboxID) error { return n.activate(id, comes.generation) }, "received new/new", "running new/new",
			"thaw guest",
		},
		"forget on target": {
			comes.receive, func(n *node, id types.SandboxID) error { return n.forget(id, comes.generation+1) }, "received new/new", "none",
			"stop guest, release network",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var steps []string
			for at := -1; at < len(steps); at++ {
				for _, after := range []bool{false, true} {
					for _, reboot := range []bool{false, true} {
						if at < 0 && (after || reboot) {
							continue // there is no step to crash at
						}
						bubble(t, func(m *testHost) {
							if strings.Contains(name, "left") || strings.Contains(name, "leaves") {
								m.cfg.MaxResident = 1
							}
							trial := crashTrial{m: m, from: &comes, c: &crash{at: at, after: after}, reboot: reboot, prepare: c.prepare, act: c.act}
							found := trial.run()
							if at < 0 {
								steps = trial.steps
								if got := strings.Join(steps, ", "); got != c.steps {
									m.t.Errorf("steps: %s\nwant: %s", got, c.steps)
								}
							}
							where := "no step"
							if at >= 0 {
								where = fmt.Sprintf("step %d, %s (after it: %v)", at, steps[at], after)
							}
							allowed := append(strings.Split(c.acted, ", "), c.old)
							if name == "forget on source" {
								allowed = append(allowed, "departed no guest") // a repeated Forget deletes it
							}
							if at < 0 {
								allowed = strings.Split(c.acted, ", ")[:1]
							}
							if reboot { // a reboot loses all guests
								allowed = append(allowed, "lost no guest", strings.Replace(allowed[0], "running", "paused", 1))
								if strings.HasPrefix(c.acted, "departed") || strings.HasPrefix(c.old, "departed") {
									allowed = append(allowed, "departed no guest")
								}
								if name == "arrive" { // it did not arrive, and still exists on its source
									allowed = append(allowed, "none")
								}
							}
							if !slices.Contains(allowed, found) {
								m.t.Errorf("killed at %s, host rebooted: %v: found %q, want one of %q", where, reboot, found, allowed)
							}
						})
					}
				}
			}
		})
	}
}

// crashTrial is one operation that crashes at one step.
type crashTrial struct {
	m            *testHost
	from         transfer.Peers
	c            *crash
	reboot       bool
	prepare, act func(*node, types.SandboxID) error
	steps        []string // what the operation did
}

// run returns the sandbox's state in the next process, after recovery has finished.
func (k *crashTrial) run() string {
	m := k.m
	m.crashes(k.c)
	m.peers = k.from
	n := m.boot()
	k.c.journal = func() { _ = n.jour.Close() }
	id := n.create()
	m.put(id, "old", "old")
	_, err := n.save(id, "snap", kindMemory)
	m.check(err)
	m.put(id, "new", "new")
	m.check(k.prepare(n, id))
	synctest.Wait()
	k.c.arm(true)
	if err := k.act(n, id); err != nil && k.c.at < 0 {
		m.t.Error(err)
	}
	synctest.Wait()
	k.c.arm(false)
	_ = n.jour.Close()
	n.down()
	if k.reboot {
		for _, g := range m.guests() {
			_ = m.host.Crash(g) // it may have exited already
		}
		m.net.wipe()
	}
	k.steps = k.c.steps
	m.crashes(&crash{at: -1})
	next := m.boot()
	advanceClock(time.Minute)
	next.verify()
	return k.describe(next, id)
}

// describe returns a sandbox's state and contents. For one that is not running, it returns what a resume would restore.
func (k *crashTrial) describe(n *node, id types.SandboxID) string {
	switch state := n.state(id); {
	case strings.HasSuffix(state, "is not on node "+string(n.NodeID())):
		return "none"
	case state == "migrating":
		return k.moving(n, id)
	case state == "running":
		if k.m.host.Frozen(id) {
			return "running, but it stands still"
		}
		return "running " + k.m.guestContents(id)
	case state == "paused":
		if _, err := n.resumeIt(id); err != nil {
			return "paused, but " + err.Error()
		}
		n.verify()
		return "paused " + k.m.guestContents(id)
	case strings.HasPrefix(state, "lost"):
		return "lost " + k.m.guestContents(id)
	default:
		return state
	}
}

// moving describes a migrating sandbox by its contents after the move.
func (k *crashTrial) moving(n *node, id types.SandboxID) string {
	in, _ := n.get(id)
	r := in.record()
	what, goOn := "departed ", func() error { return n.comeBack(id, 0) }
	if r.Received {
		what, goOn = "received ", func() error { return n.activate(id, r.Generation) }
	}
	if err := goOn(); err != nil {
		return what + err.Error()
	}
	n.verify()
	return what + k.m.guestContents(id)
}

// incomingSandbox is an incoming sandbox and its source node.
type incomingSandbox struct {
	parcel     *agentv1.Parcel
	generation int64
	stream     bytes.Buffer
}

// bring turns a sandbox into one that another node owns.
func (c *incomingSandbox) bring(n *node, id types.SandboxID) error {
	p, err := n.detach(id)
	if err != nil {
		return err
	}
	c.parcel, c.generation = p, p.GetSandbox().GetGeneration()+1
	c.stream.Reset()
	_, err = fake.New(n.m.host).Save(n.m.t.Context(), id, engine.SaveSpec{Kind: engine.SaveMemory, Stream: &c.stream})
	return errors.Join(err, n.forget(id, c.generation))
}

// DialPeer connects only to the node that has the guest.
func (c *incomingSandbox) DialPeer(context.Context, types.NodeID, string) (net.Conn, error) {
	near, far := net.Pipe()
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = transfer.SendGuest(w, r, small(), func(w io.Writer) error { // the receiver notices missing data
			_, err := w.Write(c.stream.Bytes())
			return err
		})
	})}
	go func() { _ = srv.Serve(&oneConn{conn: far}) }() // exits with the listener
	return near, nil
}

func (c *incomingSandbox) receive(n *node, id types.SandboxID) error {
	if err := c.bring(n, id); err != nil {
		return err
	}
	return n.receive(c.parcel, c.generation)
}

// copyCheckpoint simulates a fetch.
func copyCheckpoint(from, to checkpoints, id string) error {
	h, err := from.Hold(id)
	if err != nil {
		return err
	}
	defer h.Release()
	st, err := to.Begin(id)
	if err != nil {
		return err
	}
	if err := st.LinkFrom(h); err != nil {
		return err
	}
	_, err = to.Commit(st, h.Manifest)
	return err
}
