package sandboxes_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// resultDroppingPins records the node but never the result, like a server that crashed in between.
type resultDroppingPins struct{ *store.Store }

func (f resultDroppingPins) ChangePin(ctx context.Context, from, to types.Pin) error {
	to.Answer = ""
	return f.Store.ChangePin(ctx, from, to)
}

func dropPinResults(cfg *server.Config) { cfg.Pins = resultDroppingPins{cfg.Store} }

// TestIdempotencyKeyOfALostNode retries a request with an unknown outcome while its node is suspect, down and removed.
func TestIdempotencyKeyOfALostNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { servertest.DefaultLimits(cfg); dropPinResults(cfg) })
		servertest.Run(t, c)
		req := servertest.MinuteRequest()
		req.IdempotencyKey = "order-1"
		box := servertest.MustCreate(t, c, req)
		other := servertest.NewNode("bbbbbb")
		c.Join(t, other)
		servertest.Disconnect(t, c, c.Node, 4*time.Second, other)
		if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("node is suspect: %v", err)
		}
		servertest.Disconnect(t, c, c.Node, 14*time.Second, other)
		if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "node-aaaaaa") {
			t.Errorf("node is down: %v", err)
		}
		c.Agents.Set("aaaaaa", c.Node)
		if err := c.Report(t, c.Node, false); err != nil {
			t.Fatal(err)
		}
		if again := servertest.MustCreate(t, c, req); again.ID != box.ID {
			t.Errorf("node is back: got sandbox %s, want %s", again.ID, box.ID)
		}
		servertest.Disconnect(t, c, c.Node, 20*time.Second, other)
		if err := c.Nodes.RemoveNode(t.Context(), "aaaaaa", true); err != nil {
			t.Fatal(err)
		}
		again := servertest.MustCreate(t, c, req)
		if again.NodeID != "bbbbbb" {
			t.Errorf("node was removed: created on %s", again.NodeID)
		}
		if third := servertest.MustCreate(t, c, req); third.ID != again.ID {
			t.Errorf("retry: got sandbox %s, want %s", third.ID, again.ID)
		}
	})
}

// slowNode takes 70 seconds for a create, which exceeds the default CreateDeadline.
type slowNode struct{ *servertest.Node }

func (n slowNode) Create(ctx context.Context, req *agentv1.CreateRequest) (*agentv1.CreateResponse, error) {
	retry.Wait(ctx, 70*time.Second)
	return n.Node.Create(ctx, req)
}

func TestIdempotencyKeyDoesNotShortenTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, servertest.DefaultLimits)
		req := servertest.MinuteRequest()
		req.Resources.MemoryBytes = 64 << 30
		servertest.MustSnapshot(t, c, servertest.MustCreate(t, c, req).ID, "large")
		c.Agents.Set(c.Node.ID, slowNode{c.Node})
		for _, key := range []string{"", "order-1"} {
			if _, err := c.Sandboxes.Create(t.Context(), sandboxes.CreateRequest{Template: "large", Timeout: time.Hour, IdempotencyKey: key}); err != nil {
				t.Errorf("key %q: %v", key, err)
			}
		}
	})
}
