package agent

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestShortageStopsARollback(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		writer, idle, paused, neighbor := n.create(ownedBy("greedy")), n.create(ownedBy("greedy")), n.create(ownedBy("greedy")), n.create()
		for _, id := range []types.SandboxID{writer, idle, paused, neighbor} {
			m.put(id, "memory", long(1<<20))
			_, err := n.save(id, "of-"+string(id), kindMemory)
			m.check(err)
		}
		m.check(errors.Join(n.pauseIt(paused, kindMemory), m.host.SetUsage(idle, engine.Stats{})))
		l.consume(m, writer, 1100, 10)
		m.wantRefusal("rollback of a paused sandbox", n.rewind(paused, "of-"+string(paused)), "reserved-disk")
		m.wantRefusal("rollback to more files", n.rewind(idle, "of-"+string(idle)), "reserved-disk")
		if n.state(idle) != "running" || n.state(paused) != "paused" {
			m.t.Errorf("after the refusals, the sandboxes are %q and %q", n.state(idle), n.state(paused))
		}
		m.check(n.rewind(neighbor, "of-"+string(neighbor)))
		m.check(n.rewind(writer, "of-"+string(writer))) // it frees space
	})
}

func TestShortageStopsAPush(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		n.create()
		l.consume(m, n.create(ownedBy("greedy")), 1100, 10)
		for project, refused := range map[string]bool{"greedy": true, "": false} {
			_, err := n.Push(m.t.Context(), &agentv1.PushRequest{BuildId: "p-" + project + "1", ImageDigest: digestOf("one"), Destination: "x", Project: project})
			m.check(err)
			if b := n.await("p-" + project + "1"); strings.Contains(b.GetError(), "reserved-disk") != refused {
				m.t.Errorf("push of project %q: %v", project, b)
			}
		}
	})
}

func TestShortageStopsAResumedDownload(t *testing.T) {
	bubbles(t, func(m, other *testHost) {
		l := other.withLevels()
		n, to, w := pair(m, other, 12<<20)
		peers := w.add(n)
		_, err := to.Fetch(m.t.Context(), &agentv1.FetchRequest{ImageDigest: w.image, TemplateId: template, Peers: peers})
		m.check(err)
		req := &agentv1.FetchRequest{CheckpointId: "snap-1", Peers: peers, Project: "default"}
		w.spoil = func(c net.Conn) net.Conn { return &failingConn{c, 1 << 20} }
		ctx, cancel := context.WithTimeout(m.t.Context(), time.Millisecond)
		defer cancel()
		if _, err := to.Fetch(ctx, req); err == nil {
			m.t.Fatal("the download was not interrupted")
		}
		w.spoil = nil
		l.disk.Store(1002)
		_, err = to.Fetch(m.t.Context(), req)
		m.wantRefusal("fetch", err, "reserved-disk")
	})
}

func TestRefusalSparesOthersThatWaitForTheDownload(t *testing.T) {
	for _, kind := range []string{"checkpoint", "image"} {
		t.Run(kind, func(t *testing.T) {
			bubbles(t, func(m, other *testHost) {
				l := other.withLevels()
				n, to, w := pair(m, other, 1<<20)
				l.consume(other, to.create(ownedBy("greedy")), 1100, 10)
				peers, proceed := w.add(n), make(chan struct{})
				w.wrap = func(h http.Handler) http.Handler {
					return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { <-proceed; h.ServeHTTP(w, r) })
				}
				var fetches sync.WaitGroup
				var errs [2]error
				for i, project := range []string{"greedy", "default"} {
					req := &agentv1.FetchRequest{CheckpointId: "snap-1", Peers: peers, Project: project}
					if kind == "image" {
						req.CheckpointId, req.ImageDigest, req.TemplateId = "", w.image, template
					}
					fetches.Go(func() { _, errs[i] = to.Fetch(m.t.Context(), req) })
					synctest.Wait()
				}
				close(proceed)
				fetches.Wait()
				m.wantRefusal("the first fetch", errs[0], "reserved-disk")
				m.check(errs[1])
			})
		})
	}
}

// fakeVM is the only VM of a node. It belongs to the project greedy.
type fakeVM struct {
	mib    atomic.Int64
	frozen atomic.Bool
}

func (*fakeVM) Interrupt(context.Context) []types.VMID { return nil }

func (*fakeVM) Continue() {}

func (v *fakeVM) DiskUsage() []pressure.Usage {
	return []pressure.Usage{{ID: "vm", Project: "greedy", Guest: 1, Bytes: v.mib.Load() << 20}}
}

func (v *fakeVM) Freeze(id types.VMID) { v.frozen.CompareAndSwap(false, id == "vm") }

func (v *fakeVM) Thaw() { v.frozen.Store(false) }

func TestShortageStopsAGrowingVM(t *testing.T) {
	bubble(t, func(m *testHost) {
		l, vm := m.withLevels(), &fakeVM{}
		m.vms = vm
		n := m.boot()
		neighbor, own := n.create(), n.create(ownedBy("greedy"))
		elapse(6 * time.Second)
		vm.mib.Store(1100)
		l.disk.Add(-1100)
		l.consume(m, neighbor, 100, 10)
		if !vm.frozen.Load() || m.host.Frozen(neighbor) {
			m.t.Errorf("the VM is frozen: %t; the neighbor is %q", vm.frozen.Load(), n.state(neighbor))
		}
		_, err := n.save(own, "snap-1", kindMemory)
		m.wantRefusal("snapshot in the VM's project", err, "reserved-disk")
		l.disk.Store(2000)
		if elapse(2 * time.Second); vm.frozen.Load() {
			m.t.Error("the VM is still frozen")
		}
	})
}

func TestCreateRightAfterAShortageOfMemory(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		n := m.boot()
		n.create()
		l.consume(m, n.create(ownedBy("greedy")), 0, 1100)
		l.memory.Store(2000) // before the node's next sample
		n.create()
	})
}

// TestShortageEndsDuringASample has the neighbor grow in another project's shortage, which ends while the node measures the guests.
func TestShortageEndsDuringASample(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withLevels()
		var ending atomic.Bool
		read := m.cfg.MemoryLevel
		m.cfg.MemoryLevel = func() pressure.Level { // the node reads it after the disk's level
			if ending.Load() {
				l.disk.Store(2000)
			}
			return read()
		}
		n := m.boot()
		neighbor := n.create()
		l.consume(m, n.create(ownedBy("greedy")), 1100, 10)
		m.check(m.host.SetUsage(neighbor, engine.Stats{DiskBytes: 100 * mib}))
		l.disk.Add(-100)
		ending.Store(true)
		if elapse(3 * time.Second); strings.Contains(m.server.types(neighbor), "frozen") {
			m.t.Errorf("the neighbor's events: %s", m.server.types(neighbor))
		}
	})
}
