package migration_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestResumeDoesNotBlockAnAbandonedMove resumes a sandbox whose move the previous leader began, before the node has reported that.
func TestResumeDoesNotBlockAnAbandonedMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		if _, err := c.Node.Depart(t.Context(), &agentv1.DepartRequest{Id: string(box.ID)}); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		_, _, err := c.Sandboxes.Connect(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: time.Hour})
		if held := time.Since(began); !errors.Is(err, errdefs.ErrUnavailable) || held > 0 {
			t.Errorf("the resume held the lock for %v: %v", held, err)
		}
	})
}

// TestKillDuringAnInheritedRecovery starts a server after its predecessor has committed a recovery. A client would take ErrNotFound for a
// successful kill, although the sandbox is about to reappear.
func TestKillDuringAnInheritedRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, target := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
		box := servertest.MustPause(t, c, servertest.MustCreate(t, c, servertest.MinuteRequest()).ID)
		old := types.Replica{ID: box.ID, Home: box.NodeID, Generation: box.Generation, Checkpoint: box.Checkpoint}
		next := old
		next.Home, next.Generation, next.Returning = target.ID, old.Generation+1, true
		at := types.Placement{ID: box.ID, Node: target.ID, Generation: next.Generation}
		if err := errors.Join(c.Records.CreateReplica(t.Context(), old), c.Records.MoveReplica(t.Context(), old, next, at)); err != nil {
			t.Fatal(err)
		}
		c.Restart(t, nil)
		c.Join(t, target)
		if err := c.Sandboxes.Kill(t.Context(), box.ID); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "being recovered") {
			t.Errorf("got %v; want ErrUnavailable because of the recovery", err)
		}
	})
}
