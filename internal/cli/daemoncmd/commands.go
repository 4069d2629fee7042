// Package daemoncmd implements the CLI commands that start and stop the daemon on this host: up, server, run, join, launch, resume,
// reload, down, leave and migrate-storage. It also implements env, connect and forget, which read or change that daemon's configuration.
//
// A daemon runs in the foreground, as a detached process, or under systemd. Its settings combine the host's files, the last start and
// the command's flags.
package daemoncmd

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// commands is the receiver of the methods that build the commands.
type commands struct{ *command.App }

// Commands returns the commands of this package.
func Commands(a *command.App) []*cobra.Command {
	c := commands{a}
	return []*cobra.Command{
		c.upCommand(), c.serverCommand(), c.runCommand(), c.joinCommand(), c.launchCommand(), c.resumeCommand(), c.reloadCommand(), c.reloadedCommand(),
		c.downCommand(), c.leaveCommand(), c.envCommand(), c.connectCommand(), c.forgetCommand(), c.podCommand(), c.migrateStorageCommand(),
	}
}
