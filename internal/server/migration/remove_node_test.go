package migration_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// slowReceiver is a node that blocks in Receive until proceed is closed.
type slowReceiver struct {
	*servertest.Node
	proceed chan struct{}
}

func (n slowReceiver) Receive(ctx context.Context, req *agentv1.ReceiveRequest) (*agentv1.ReceiveResponse, error) {
	<-n.proceed
	return n.Node.Receive(ctx, req)
}

// TestRemoveNodeDuringRecovery removes a lost node while the server is recovering its paused sandbox, or is about to retry that.
func TestRemoveNodeDuringRecovery(t *testing.T) {
	for _, when := range []string{"in flight", "before a retry"} {
		t.Run(when, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, others, box := newReplicatedCluster(t)
				proceed := make(chan struct{})
				for _, n := range others {
					if when == "in flight" {
						c.Agents.Set(n.ID, slowReceiver{n, proceed})
					} else {
						n.FailOn("Receive", servertest.Fault{Err: servertest.ErrUnreachable, Times: 1})
					}
				}
				for !records(t, c)[0].Returning {
					servertest.Disconnect(t, c, c.Node, time.Second, others[:]...)
				}
				removed := make(chan error, 1)
				go func() { removed <- c.Nodes.RemoveNode(t.Context(), "aaaaaa", false) }()
				synctest.Wait()
				close(proceed)
				if err := <-removed; err != nil {
					t.Errorf("remove the node: %v", err)
				}
				heartbeats(t, c, 20*time.Second, others[:]...)
				if got, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil || got.State != types.StateRunning {
					t.Errorf("resume: state %q, %v", got.State, err)
				}
			})
		})
	}
}

// TestRemoveNodeKeepsAssignedSandbox removes a node whose sandbox is assigned to another node that has not received it.
func TestRemoveNodeKeepsAssignedSandbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, others, box := interruptRecovery(t)
		holder, third := others[0], others[1]
		c.Join(t, holder)
		holder.FailOn("Receive", servertest.Fault{Err: servertest.ErrUnreachable})
		servertest.Disconnect(t, c, c.Node, 17*time.Second, holder, third)
		if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", false); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("remove the node: %v, want ErrUnavailable", err)
		}
		holder.FailOn("Receive", servertest.Fault{})
		heartbeats(t, c, 5*time.Second, holder, third)
		if _, _, err := c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()); err != nil {
			t.Errorf("resume: %v", err)
		}
	})
}
