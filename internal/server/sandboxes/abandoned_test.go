package sandboxes_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// attempts returns the contexts of a request and of its repetition after a failover.
func attempts(t *testing.T) (first, second context.Context) {
	t.Helper()
	id := uuid.NewString()
	return types.WithDelivery(t.Context(), types.Delivery{Attempt: id}),
		types.WithDelivery(t.Context(), types.Delivery{Attempt: uuid.NewString(), Abandoned: []string{id}})
}

func wantRunning(t *testing.T, c *servertest.Cluster, want int) {
	t.Helper()
	if got := c.Cluster.Index.States(types.Scope{})[types.StateRunning]; got != want {
		t.Errorf("%d sandboxes run, want %d", got, want)
	}
}

func TestRepeatedRequestLeavesNoDuplicate(t *testing.T) {
	keyed := servertest.MinuteRequest()
	keyed.IdempotencyKey = "once"
	create := func(req sandboxes.CreateRequest) func(context.Context, *servertest.Cluster, types.SandboxID) error {
		return func(ctx context.Context, c *servertest.Cluster, _ types.SandboxID) error {
			_, err := c.Sandboxes.Create(ctx, req)
			return err
		}
	}
	for name, tc := range map[string]struct {
		request func(ctx context.Context, c *servertest.Cluster, source types.SandboxID) error
		want    int
	}{
		"create":            {create(servertest.MinuteRequest()), 2},
		"create with a key": {create(keyed), 2},
		"fork": {func(ctx context.Context, c *servertest.Cluster, source types.SandboxID) error {
			_, err := c.Sandboxes.Fork(ctx, source, sandboxes.ForkRequest{Count: 3, Timeout: time.Minute})
			return err
		}, 4},
	} {
		t.Run(name, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			source := servertest.MustCreate(t, c, servertest.MinuteRequest())
			first, second := attempts(t)
			for _, ctx := range []context.Context{first, second} {
				c.Restart(t, nil)
				c.Join(t, c.Node)
				if err := tc.request(ctx, c, source.ID); err != nil {
					t.Fatal(err)
				}
			}
			wantRunning(t, c, tc.want)
		})
	}
}

// TestDuplicateOnAReturningNodeIsKilled loses a node with its leader. It returns under yet another leader.
func TestDuplicateOnAReturningNodeIsKilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, other := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
		first, second := attempts(t)
		if _, err := c.Sandboxes.Create(first, servertest.MinuteRequest()); err != nil {
			t.Fatal(err)
		}
		c.Restart(t, nil)
		c.Join(t, other)
		box, err := c.Sandboxes.Create(second, servertest.MinuteRequest())
		if err != nil || box.NodeID != other.ID {
			t.Fatal(box, err)
		}
		c.Restart(t, nil)
		servertest.Run(t, c)
		c.Join(t, other)
		c.Join(t, c.Node)
		synctest.Wait()
		if wantRunning(t, c, 1); servertest.StateOf(t, c, box.ID) != types.StateRunning {
			t.Error("the client's sandbox was killed")
		}
	})
}

func TestRepeatedSnapshotIsTakenOnce(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	for _, name := range []string{"", "saved:v1"} {
		var got []templates.Snapshot
		first, second := attempts(t)
		for _, ctx := range []context.Context{first, second} {
			c.Restart(t, nil)
			c.Join(t, c.Node)
			s, err := c.Sandboxes.CreateSnapshot(ctx, box.ID, sandboxes.SnapshotRequest{Name: name})
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, s)
		}
		if got[0].ID() != got[1].ID() || got[0].Build.ID != got[1].Build.ID {
			t.Errorf("got %s with the build %s, and then %s with %s", got[0].ID(), got[0].Build.ID, got[1].ID(), got[1].Build.ID)
		}
	}
}

func TestCreateWaitCountsFromTheFirstArrival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		ctx := types.WithDelivery(t.Context(), types.Delivery{Arrival: time.Now().Add(-time.Minute)})
		if _, err := c.Sandboxes.Create(ctx, servertest.MinuteRequest()); err != nil {
			t.Fatal(err)
		}
		if got := c.Node.Created()[0].GetWaited().AsDuration(); got != time.Minute {
			t.Errorf("the node was told of a wait of %v", got)
		}
	})
}
