// Package sandboxes implements the CLI commands for sandboxes, templates, snapshots, volumes, storage classes, networks, secrets and bundles.
package sandboxes

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// Each resource has its own receiver type.
type (
	sandboxCommands  struct{ *command.App }
	volumeCommands   struct{ *command.App }
	templateCommands struct{ *command.App }
	networkCommands  struct{ *command.App }
	secretCommands   struct{ *command.App }
)

// Commands returns the commands of this package.
func Commands(a *command.App) []*cobra.Command {
	templates, volumes := templateCommands{a}, volumeCommands{a}
	return []*cobra.Command{
		sandboxCommands{a}.sandboxCommand(), templates.templateCommand(), templates.snapshotCommand(), templates.bundleCommand(),
		volumes.volumeCommand(), volumes.storageCommand(), networkCommands{a}.networkCommand(), networkCommands{a}.dnsCommand(),
		secretCommands{a}.secretCommand(), sandboxCommands{a}.reportCommand(), sandboxCommands{a}.mcpCommand(), sandboxCommands{a}.sshConfigCommand(),
	}
}
