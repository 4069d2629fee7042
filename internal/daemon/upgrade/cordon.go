package upgrade

import (
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// createsTimeout limits the wait for a node's in-flight creates.
const createsTimeout = 30 * time.Second

// Cordon stops placement on a node, and waits for its in-flight creates. It leaves an existing cordon unchanged.
func Cordon(ctx context.Context, api *client.Client, id string) error {
	n, err := api.GetNode(ctx, id)
	if err == nil && !n.Cordoned {
		n, err = api.UpdateNode(ctx, id, client.UpdateNodeRequest{Cordoned: new(true), Reason: types.ReasonUpgradeCordon, CordonOwner: string(types.CordonUpgrade)})
	}
	for end := time.Now().Add(createsTimeout); err == nil && n.Creating > 0 && time.Now().Before(end); {
		if !retry.Wait(ctx, pollInterval) {
			return context.Cause(ctx)
		}
		n, err = api.GetNode(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("cordon the node: %w", err)
	}
	return nil
}

// HasCordoned reports whether an upgrade has cordoned a node. The next run uncordons such nodes after an interruption.
func HasCordoned(n client.Node) bool {
	return n.Cordoned && types.CordonOwner(n.CordonOwner) == types.CordonUpgrade
}

// Uncordon undoes every Cordon.
func Uncordon(ctx context.Context, api *client.Client) error {
	all, err := api.ListNodes(ctx)
	if err != nil {
		return fmt.Errorf("list the nodes: %w", err)
	}
	for i := range all {
		if n := &all[i]; HasCordoned(*n) {
			if _, err := api.UpdateNode(ctx, n.ID, client.UpdateNodeRequest{Cordoned: new(false)}); err != nil {
				return fmt.Errorf("uncordon node %s: %w", n.Name, err)
			}
		}
	}
	return nil
}
