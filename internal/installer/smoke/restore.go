package smoke

import (
	"context"

	"github.com/cloister-dev/cloister/client"
)

// The details of the findings about a node that cannot be tested.
const (
	// NotReconnected is a warning: only the backup of a pending restore knows the node.
	NotReconnected = "it has not reconnected since the restore"
	// NotConnected is a failure: the node is a member, but sends no heartbeats.
	NotConnected = "not tested: it is not connected to the server"
)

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
