package smoke

import (
	"context"

	"github.com/cloister-dev/cloister/client"
)

// NotReconnected is the detail of the warning about a stale node.
const NotReconnected = "it has not reconnected since the restore"

// StaleNodes returns the IDs of the nodes that a pending restore knows only from its backup. They may no longer exist.
func StaleNodes(ctx context.Context, api *client.Client) map[string]bool {
	r, _ := RetryBusy(ctx, api.GetRestore) // after an error, no node counts as stale
	out := make(map[string]bool)
	for _, d := range r.Differences {
		if r.Pending && d.Kind == "node" {
			out[d.ID] = true
		}
	}
	return out
}
