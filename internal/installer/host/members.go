package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// removeMembers drains members and removes them from the cluster. A node whose sandboxes cannot be moved remains.
func (w *worker) removeMembers(ctx context.Context) error {
	own := w.client()
	defer own.Close()
	for _, m := range w.request.Members {
		if err := w.removeMember(ctx, own, m); err != nil {
			return err
		}
		if err := w.removeFromRoster(m.Name); err != nil {
			return err
		}
	}
	return nil
}

func (w *worker) removeMember(ctx context.Context, own *client.Client, m installer.Member) (err error) {
	switch m.Role {
	case installer.RoleServer:
		return w.removeServer(ctx, own, m.Name)
	case installer.RoleProxy:
		err = own.RemoveProxy(ctx, m.ID)
	default:
		w.progress("draining " + m.Name)
		if err := drain(ctx, own, m.ID, downWait); err != nil {
			return fmt.Errorf("drain %s: %w; run `cloister node drain %[1]s --force` to kill what cannot be moved", m.Name, err)
		}
		err = own.RemoveNode(ctx, m.ID, false)
	}
	if err != nil {
		return fmt.Errorf("remove %s %s: %w", m.Role, m.Name, err)
	}
	return nil
}

// downWait is how long a drain waits for a node that is down, or on which no sandbox can move.
const downWait = 30 * time.Second

func drain(ctx context.Context, own *client.Client, id string, maxDown time.Duration) error {
	if smoke.StaleNodes(ctx, own)[id] {
		return nil // a drain would wait for its first report
	}
	n, err := own.DrainNode(ctx, id, client.DrainNodeRequest{Reason: "removed from the inventory"})
	for progressed := time.Now(); err == nil && n.Drain != nil && n.Drain.DoneAt.IsZero(); {
		obstacle := n.Drain.Stuck
		if n.State == string(types.NodeDown) {
			obstacle = "the node is down"
		}
		if obstacle == "" {
			progressed = time.Now()
		} else if time.Since(progressed) > maxDown {
			return errors.New(obstacle)
		}
		if !retry.Wait(ctx, 200*time.Millisecond) {
			return context.Cause(ctx)
		}
		n, err = own.GetNode(ctx, id)
	}
	switch {
	case err != nil:
		return err
	case n.Drain != nil && n.Drain.Left > 0:
		return fmt.Errorf("%d sandboxes remain on the node", n.Drain.Left)
	}
	return nil
}
