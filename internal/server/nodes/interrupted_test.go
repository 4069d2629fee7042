package nodes_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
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

// shuttingDownNode pauses a sandbox for a shutdown just before the first request for it arrives, so that the server's index is outdated.
type shuttingDownNode struct {
	interruptingNode
	began *atomic.Bool
}

func (n shuttingDownNode) begin(ctx context.Context, id string) bool {
	if n.began.Swap(true) {
		return false
	}
	_, err := n.Pause(ctx, &agentv1.PauseRequest{Id: id, Cause: string(types.CauseShutdown)})
	return err == nil
}

func (n shuttingDownNode) Get(ctx context.Context, req *agentv1.GetRequest) (*agentv1.GetResponse, error) {
	resp, err := n.interruptingNode.Get(ctx, req)
	if err == nil {
		resp.Sandbox.Interrupted = resp.GetSandbox().GetState() == agentv1.State_STATE_PAUSED
	}
	return resp, err
}

func (n shuttingDownNode) SetTimeout(ctx context.Context, req *agentv1.SetTimeoutRequest) (*agentv1.SetTimeoutResponse, error) {
	if n.begin(ctx, req.GetId()) {
		return nil, wire.ToConnectError(errdefs.NotFoundf("it is paused"))
	}
	return n.interruptingNode.SetTimeout(ctx, req)
}

func (n shuttingDownNode) SetEgress(ctx context.Context, req *agentv1.SetEgressRequest) (*agentv1.SetEgressResponse, error) {
	if n.begin(ctx, req.GetId()) {
		return nil, wire.ToConnectError(errdefs.Conflictf("it is paused"))
	}
	return n.interruptingNode.SetEgress(ctx, req)
}

func TestRequestsThatMeetAShutdownWait(t *testing.T) {
	for name, send := range map[string]func(context.Context, *sandboxes.Manager, types.SandboxID) (types.Sandbox, error){
		"timeout": func(ctx context.Context, m *sandboxes.Manager, id types.SandboxID) (types.Sandbox, error) {
			return m.SetTimeout(ctx, id, time.Hour)
		},
		"outbound rules": func(ctx context.Context, m *sandboxes.Manager, id types.SandboxID) (types.Sandbox, error) {
			return m.SetEgress(ctx, id, nil, types.Injection{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewCluster(t, nil)
				box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
				c.Agents.Set(c.Node.ID, shuttingDownNode{interruptingNode{nodeWithCauses{c.Node}}, new(atomic.Bool)})
				defer time.AfterFunc(20*time.Second, func() { _, _, _ = c.Sandboxes.Connect(t.Context(), box.ID, servertest.HourConnect()) }).Stop()
				if got, err := send(t.Context(), c.Sandboxes, box.ID); err != nil || got.State != types.StateRunning {
					t.Errorf("got %s, %v", got.State, err)
				}
			})
		})
	}
}

// unresumableNode fails every resume. Like a real node, it lets a pause end an interruption.
type unresumableNode struct {
	*servertest.Node

	refusal error
}

func (n unresumableNode) Resume(context.Context, *agentv1.ResumeRequest) (*agentv1.ResumeResponse, error) {
	return nil, wire.ToConnectError(n.refusal)
}

func (n unresumableNode) Pause(ctx context.Context, req *agentv1.PauseRequest) (*agentv1.PauseResponse, error) {
	if req.GetCause() == string(types.CauseMove) {
		return n.Node.Pause(ctx, req)
	}
	resp, err := n.Get(ctx, &agentv1.GetRequest{Id: req.GetId()})
	if err != nil {
		return nil, err
	}
	box := resp.GetSandbox()
	box.Interrupted, box.Cause, box.Generation = false, req.GetCause(), box.GetGeneration()+1
	return &agentv1.PauseResponse{Sandbox: box}, nil
}

func TestFailingResumeDoesNotRetainItsQuota(t *testing.T) {
	for refusal, want := range map[error]int64{errdefs.Conflictf("a volume is missing"): 0, errdefs.Exhaustedf("the node is full"): 1} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			servertest.Run(t, c)
			box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
			c.Agents.Set(c.Node.ID, unresumableNode{c.Node, refusal})
			if _, err := c.Sandboxes.PauseFor(t.Context(), box.ID, types.CauseMove, ""); err != nil {
				t.Fatal(err)
			}
			servertest.Advance(t, c, 90*time.Minute, c.Node)
			now, _ := c.Cluster.Index.Get(box.ID)
			if _, use := c.Cluster.Quotas.Of(box.Project); use.Sandboxes != want || now.State != types.StatePaused {
				t.Errorf("after %q, the sandbox is %s and counts as %d, want %d", refusal, now.State, use.Sandboxes, want)
			}
		})
	}
}
