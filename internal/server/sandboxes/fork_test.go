package sandboxes_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestFork(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	req := servertest.MinuteRequest()
	req.Metadata, req.Env, req.Secure, req.AutoPause = map[string]string{"user": "ann"}, map[string]string{"A": "b"}, true, true
	box := servertest.MustCreate(t, c, req)
	forks, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 10, Timeout: time.Hour})
	if err != nil || len(forks) != 10 {
		t.Fatalf("%d forks, %v", len(forks), err)
	}
	seen := map[types.SandboxID]bool{box.ID: true}
	for _, f := range forks {
		if f.Err != nil || seen[f.Sandbox.ID] || f.Sandbox.State != types.StateRunning || f.Sandbox.Metadata["user"] != "ann" ||
			!f.Sandbox.Secure || !f.Sandbox.AutoPause || f.Sandbox.Resources != box.Resources || f.Sandbox.TemplateID != box.TemplateID {
			t.Errorf("fork %+v", f)
		}
		seen[f.Sandbox.ID] = true
	}
	for _, sent := range c.Node.Created()[1:] {
		if sent.GetGuest().GetEnv()["A"] != "b" {
			t.Errorf("create request for the fork: %v", sent)
		}
	}
	if left := c.Node.Checkpoints(); len(left) > 0 {
		t.Errorf("checkpoints %v are left", left)
	}
	if got, _ := c.Sandboxes.Get(t.Context(), box.ID); got.State != types.StateRunning {
		t.Errorf("the source is %s", got.State)
	}
}

// TestForkHasNoName checks that a fork stays in its source's network, but does not take over the source's name there.
func TestForkHasNoName(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	if _, err := c.Networks.Create(t.Context(), "backend", ""); err != nil {
		t.Fatal(err)
	}
	req := servertest.MinuteRequest()
	req.Metadata = map[string]string{types.KeyNetwork: "backend", types.KeyName: "db"}
	box := servertest.MustCreate(t, c, req)
	forks, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Hour})
	if err != nil || forks[0].Err != nil {
		t.Fatal(forks, err)
	}
	if got := forks[0].Sandbox.Metadata; got[types.KeyNetwork] != "backend" || got[types.KeyName] != "" {
		t.Errorf("the fork has the metadata %v; want the network without the name", got)
	}
	if got, err := c.Sandboxes.Get(t.Context(), box.ID); err != nil || got.Metadata[types.KeyName] != "db" {
		t.Errorf("the source has the metadata %v, %v", got.Metadata, err)
	}
}

func TestForkErrors(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	for _, req := range []sandboxes.ForkRequest{{Count: 0, Timeout: time.Minute}, {Count: 101, Timeout: time.Minute}, {Count: 1}} {
		if _, err := c.Sandboxes.Fork(t.Context(), box.ID, req); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%+v: %v", req, err)
		}
	}
	if _, err := c.Sandboxes.Fork(t.Context(), "nobody", sandboxes.ForkRequest{Count: 1, Timeout: time.Minute}); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("fork of an unknown sandbox: %v", err)
	}
	c.Node.Room = 3
	forks, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 5, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	got := map[bool]int{}
	for _, f := range forks {
		got[f.Err == nil]++
		if f.Err != nil && !errors.Is(f.Err, errdefs.ErrExhausted) {
			t.Error(f.Err)
		}
	}
	if diff := cmp.Diff(map[bool]int{true: 2, false: 3}, got); diff != "" || len(c.Node.Checkpoints()) > 0 {
		t.Errorf("%s, left %v", diff, c.Node.Checkpoints())
	}
	servertest.MustPause(t, c, box.ID)
	if _, err := c.Sandboxes.Fork(t.Context(), box.ID, sandboxes.ForkRequest{Count: 1, Timeout: time.Minute}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("fork of a paused sandbox: %v", err)
	}
}

// TestAbandonedForksAreKilled cancels a call while its forks start. The caller never learns their IDs.
func TestAbandonedForksAreKilled(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c.Agents.Set(c.Node.ID, cancelingNode{c.Node, cancel})
	if _, err := c.Sandboxes.Fork(ctx, box.ID, sandboxes.ForkRequest{Count: 3, Timeout: time.Hour}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the cancellation", err)
	}
	if len(c.Node.Created()) < 2 || len(c.Node.Checkpoints()) > 0 {
		t.Errorf("%d creates; the checkpoints %v are left", len(c.Node.Created()), c.Node.Checkpoints())
	}
	c.Node.Room = 2 // only the source may still run
	servertest.MustCreate(t, c, servertest.MinuteRequest())
}

// cancelingNode cancels a call after each create, and loses the response if the create was canceled too.
type cancelingNode struct {
	*servertest.Node

	cancel func()
}

func (n cancelingNode) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	resp, err := n.Node.Create(ctx, req)
	if n.cancel(); ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return resp, err
}

// TestSweep checks that a node's registration deletes the checkpoints that a server crash left, and no others.
func TestSweep(t *testing.T) {
	const own = "iaaaaaabbbbbbbbbbbbb"
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	kept := servertest.MustSnapshot(t, c, box.ID, "snap")
	c.Node.AddCheckpoint("fork-5e1bc3f0-7c8f-4c51-9d3b-f7d2a5b1c0de")
	c.Node.AddCheckpoint("0d9f6a52-58a1-4e0c-8f39-1c1de6f0b7aa")
	c.Node.AddCheckpoint(own)
	ctx, cancel := context.WithCancel(t.Context())
	var g sync.WaitGroup
	g.Go(func() { _ = c.Run(ctx) })
	defer g.Wait()
	defer cancel()
	c.Join(t, c.Node)
	deadline := time.Now().Add(10 * time.Second)
	for len(c.Node.Checkpoints()) > 2 && time.Now().Before(deadline) {
		<-time.After(time.Millisecond)
	}
	want := map[string]bool{kept.Build.ID: true, own: true}
	for _, id := range c.Node.Checkpoints() {
		if !want[id] {
			t.Errorf("%s is left", id)
		}
		delete(want, id)
	}
	if len(want) > 0 {
		t.Errorf("%v were removed", want)
	}
}
