package routetable_test

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
)

func TestFollow(t *testing.T) {
	r := newRig(t, nil)
	s := r.stream()
	standing := func(t *testing.T, ready, stale bool) {
		t.Helper()
		if r.table.Ready() != ready || r.table.StaleSince().IsZero() == stale {
			t.Errorf("ready %t, stale since %v; want ready %t, stale %t", r.table.Ready(), r.table.StaleSince(), ready, stale)
		}
	}
	t.Run("before the first update", func(t *testing.T) {
		if req := <-r.server.asked; req.GetTable() != "" || req.GetVersion() != 0 {
			t.Errorf("first request: %v; want a snapshot request", req)
		}
		standing(t, false, true)
	})
	t.Run("partial table", func(t *testing.T) {
		s <- &proxyv1.WatchResponse{Table: "t", Snapshot: true, Routes: []*proxyv1.Route{route("i1", 1)}}
		<-r.changed
		if r.table.Ready() {
			t.Error("table is ready after a partial snapshot")
		}
	})
	t.Run("full table, then a change", func(t *testing.T) {
		s <- fullSnapshot(7, route("i2", 1))
		<-r.changed
		s <- &proxyv1.WatchResponse{Table: "t", Version: 8, Routes: []*proxyv1.Route{route("i1", 2), {Id: "i2", Gone: true}}}
		if got := <-r.changed; got.ID != "i1" || got.Generation != 2 {
			t.Errorf("got change %+v; want generation 2 of i1", got)
		}
		if got := <-r.changed; got.ID != "i2" || got.State != types.StateDeleted {
			t.Errorf("got change %+v; want i2 deleted", got)
		}
		standing(t, true, false)
		r.want(t, "i1", 2)
		if _, err := r.table.Route(t.Context(), "i2"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("route of i2: %v; want %v", err, errdefs.ErrNotFound)
		}
	})
	t.Run("node added and removed", func(t *testing.T) {
		if n, ok := r.table.Node("aaaaaa"); !ok || n.Address != "10.0.0.1:3004" || n.Down {
			t.Errorf("node %+v, %t; want it up at 10.0.0.1:3004", n, ok)
		}
		s <- &proxyv1.WatchResponse{Table: "t", Version: 9, Nodes: []*proxyv1.Node{{Id: "aaaaaa", Down: true}}}
		if id := <-r.down; id != "aaaaaa" {
			t.Errorf("node %s is down; want aaaaaa", id)
		}
	})
	close(s)
	s = r.stream()
	t.Run("the next watch resumes after an interruption", func(t *testing.T) {
		if req := <-r.server.asked; req.GetTable() != "t" || req.GetVersion() != 9 {
			t.Errorf("second request: %v; want changes since version 9", req)
		}
		standing(t, true, true)
		r.want(t, "i1", 2)
	})
	t.Run("a full table drops unlisted routes", func(t *testing.T) {
		s <- fullSnapshot(3, route("i3", 1))
		got := map[types.SandboxID]types.SandboxState{}
		for range 2 {
			one := <-r.changed
			got[one.ID] = one.State
		}
		if diff := cmp.Diff(map[types.SandboxID]types.SandboxState{"i3": types.StateRunning, "i1": types.StateDeleted}, got); diff != "" {
			t.Error(diff)
		}
	})
	close(s)
}

// A server reuses a snapshot for a second, so the snapshot can lack a sandbox that the proxy has since looked up or resumed. To report
// that sandbox as deleted would abort its requests.
func TestSnapshotOlderThanLookup(t *testing.T) {
	for name, unheard := range map[string]bool{"node has reported": false, "node reports later": true} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.known["ifound"], r.known["iconfirmed"] = route("ifound", 1), route("iconfirmed", 1)
			r.want(t, "iconfirmed", 1)
			s := r.stream()
			s <- fullSnapshot(1, route("iconfirmed", 1))
			close(s)

			s = r.stream()
			r.want(t, "ifound", 1)
			if _, err := r.table.Wake(t.Context(), "iwoken"); err != nil {
				t.Fatal(err)
			}
			s <- &proxyv1.WatchResponse{Table: "u", Version: 1, Snapshot: true, Nodes: []*proxyv1.Node{{Id: "aaaaaa", Unheard: unheard}}}
			s <- &proxyv1.WatchResponse{Table: "u", Version: 2, Nodes: []*proxyv1.Node{{Id: "aaaaaa"}}}
			s <- &proxyv1.WatchResponse{Table: "u", Version: 3, Routes: []*proxyv1.Route{route("ilast", 1)}}
			var deleted []types.SandboxID
			for got := <-r.changed; got.ID != "ilast"; got = <-r.changed {
				deleted = append(deleted, got.ID)
			}
			if diff := cmp.Diff([]types.SandboxID{"iconfirmed"}, deleted); diff != "" {
				t.Errorf("sandboxes reported as deleted (-want +got):\n%s", diff)
			}

			r.want(t, "ifound", 1)
			if _, err := r.table.Route(t.Context(), "iwoken"); !errors.Is(err, errdefs.ErrNotFound) {
				t.Errorf("route of a sandbox that the server no longer knows: %v; want %v", err, errdefs.ErrNotFound)
			}
		})
	}
}
