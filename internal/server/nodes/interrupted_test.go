package nodes_test

import (
	"context"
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

// interruptingNode is a node whose pauses are for maintenance.
type interruptingNode struct{ nodeWithCauses }

func (n interruptingNode) Pause(ctx context.Context, req *agentv1.PauseRequest) (*agentv1.PauseResponse, error) {
	resp, err := n.nodeWithCauses.Pause(ctx, req)
	if err == nil {
		resp.Sandbox.Interrupted = true
	}
	return resp, err
}

func TestRequestsWaitForAnInterruptedSandbox(t *testing.T) {
	requests := map[string]func(context.Context, *servertest.Cluster, types.SandboxID) error{
		"timeout": func(ctx context.Context, c *servertest.Cluster, id types.SandboxID) error {
			_, err := c.Sandboxes.SetTimeout(ctx, id, time.Hour)
			return err
		},
		"fork": func(ctx context.Context, c *servertest.Cluster, id types.SandboxID) error {
			_, err := forkOnce(ctx, c, id)
			return err
		},
		"command": func(ctx context.Context, c *servertest.Cluster, id types.SandboxID) error {
			_, err := c.Sandboxes.Wake(ctx, id)
			return err
		},
	}
	for name, send := range requests {
		for _, cause := range []types.Cause{types.CauseShutdown, types.CauseEvacuation, types.CauseRecovery} {
			t.Run(name+"/"+string(cause), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := servertest.NewCluster(t, nil)
					box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
					c.Agents.Set(c.Node.ID, interruptingNode{nodeWithCauses{c.Node}})
					if _, err := c.Sandboxes.PauseFor(t.Context(), box.ID, cause, ""); err != nil {
						t.Fatal(err)
					}
					if err := send(t.Context(), c, box.ID); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), string(cause)) {
						t.Errorf("while it stays paused: %v", err)
					}
					defer time.AfterFunc(20*time.Second, func() { _, _, _ = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()) }).Stop()
					if err := send(t.Context(), c, box.ID); err != nil {
						t.Errorf("with a resume: %v", err)
					}
				})
			})
		}
	}
}
