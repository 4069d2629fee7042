package migration_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestResumeLeavesFullDisk(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(other *servertest.Node)
		moves  bool
	}{
		"another node has capacity": {func(*servertest.Node) {}, true},
		"its disk is full too":      {func(n *servertest.Node) { n.DiskPressure = "full" }, false},
		"it lacks memory":           {func(n *servertest.Node) { n.Capacity.MemoryBytes = 1 << 20 }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				servertest.MustPause(t, p.Cluster, p.box.ID)
				synctest.Wait()
				p.a.DiskPressure = "full"
				tt.change(p.b)
				p.Join(t, p.b)
				p.reportBoth(t)
				var clients sync.WaitGroup
				for range 3 {
					clients.Go(func() {
						if _, _, err := p.Sandboxes.Connect(t.Context(), p.box.ID, servertest.HourConnect()); err != nil {
							t.Error(err)
						}
					})
				}
				clients.Wait()
				want := p.a
				if tt.moves {
					want = p.b
				}
				p.check(t, want, types.StateRunning, agentv1.State_STATE_RUNNING)
			})
		})
	}
}

func TestMovePrefersReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		others := []types.NodeID{"dddddd", "bbbbbb", "eeeeee", "cccccc", "ffffff"}
		for _, id := range others {
			c.Join(t, servertest.NewNode(id))
		}
		for _, holder := range others {
			c.Migration.Replication.Registered(holder, []string{"pause-" + string(box.ID) + "-1-x"}, time.Now())
			if got, err := c.Migration.Move(t.Context(), box.ID); err != nil || got.NodeID != holder {
				t.Fatalf("moved to %s, want %s: %v", got.NodeID, holder, err)
			}
			c.Migration.Replication.Registered(holder, nil, time.Now())
		}
	})
}
