// Package cluster implements the CLI commands that inspect and manage a running cluster: its status, nodes, proxies, scheduler, join
// tokens, certificates, events and logs.
package cluster

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// The receivers of the methods that build the commands.
type (
	clusterCommands struct{ *command.App }
	nodeCommands    struct{ *command.App } // nodes, proxies and the scheduler
)

// Commands returns the commands of this package.
func Commands(a *command.App) []*cobra.Command {
	c, nodes := clusterCommands{a}, nodeCommands{a}
	return append(c.hostCommands(), c.statusCommand(), c.eventCommand(), c.tokenCommand(), nodes.nodeCommand(), nodes.proxyCommand(), nodes.scheduleCommand())
}
