package agent

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

func TestShortageStopsARollback(t *testing.T) {
	bubble(t, func(m *testHost) {
		l := m.withReserve()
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
		l := m.withReserve()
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
		l := other.withReserve()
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
				l := other.withReserve()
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
