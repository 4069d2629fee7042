package cli

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/backups"
	"github.com/cloister-dev/cloister/internal/cli/bench"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/cli/install"
	"github.com/cloister-dev/cloister/internal/daemon"
)

const firstSteps = "  sudo cloister up --detach     # start a single-host cluster\n" +
	"  eval \"$(sudo cloister env)\"   # point the E2B SDKs at it\n"

// hostCommands returns the commands that install and run daemons.
func hostCommands(a *command.App) []*cobra.Command {
	return append(slices.Concat(daemoncmd.Commands(a), install.Commands(a), backups.Commands(a)), bench.Command(a))
}

func missingParts() []string { return daemon.MissingParts() }
