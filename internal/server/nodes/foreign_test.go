package nodes_test

import (
	"bytes"
	"log/slog"
	"math"
	"strings"
	"testing"
	"testing/synctest"

	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestEndedForeignSandboxIsNoWarning reports what a new leader gets from the target of a move, after the sandbox has been killed.
func TestEndedForeignSandboxIsNoWarning(t *testing.T) {
	for state, want := range map[agentv1.State]bool{agentv1.State_STATE_DELETED: false, agentv1.State_STATE_RUNNING: true} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRunningCluster(t)
			own, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			var log bytes.Buffer
			c.Cluster.Log = slog.New(slog.NewTextHandler(&log, nil))
			box := c.Node.Sandbox(own.ID)
			box.Id, box.State = "izzzzzzaaaaaaaaaaaaa", state
			if err := c.ReportChanges(t, c.Node, []*nodev1.Change{{Sequence: math.MaxInt32, Type: "updated", Sandbox: box}}); err != nil {
				t.Fatal(err)
			}
			if synctest.Wait(); strings.Contains(log.String(), "belong to other nodes") != want {
				t.Errorf("%s: the log has %q", state, &log)
			}
		})
	}
}
