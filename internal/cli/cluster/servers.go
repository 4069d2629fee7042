package cluster

import (
	"context"
	"fmt"
	"io"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

// serverSummary describes several servers in one line.
func serverSummary(all client.ServerList) string {
	states, lag := make(map[string]int), int64(0)
	for _, s := range all.Servers {
		states[s.State]++
		lag = max(lag, s.Lag)
	}
	leader, ok := all.Leader()
	if !ok {
		return fmt.Sprintf("%d, no leader", len(all.Servers))
	}
	return fmt.Sprintf("%s; leader %s; highest lag %d; %d can fail", counts(states), leader.Name, lag, all.FaultTolerance)
}

// serverRows prints the state of several servers. It prints nothing for a single server, or if the caller may not list them.
func serverRows(ctx context.Context, w io.Writer, api *client.Client) {
	all, err := api.ListServers(ctx)
	if err != nil || len(all.Servers) < 2 {
		return
	}
	command.Row(w, "servers", serverSummary(all))
	for _, warning := range all.Warnings {
		command.Row(w, "", warning)
	}
}
