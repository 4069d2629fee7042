package install

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
)

func (ic commands) smokeCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "smoke",
		Short: "Test the cluster with a sandbox on each node",
		Long: "Test the cluster with a sandbox on each node.\n\n" +
			"On a server, or with an API key, this creates a sandbox on each node. It runs a command, checks the\n" +
			"network, writes a file, reaches a port through each proxy, and kills the sandbox. On a joined host,\n" +
			"it checks that the server knows the host. It also fails if a node's firewall or disabled IP forwarding\n" +
			"cuts sandboxes off from the internet.",
		Example: "  sudo cloister smoke",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := ic.Target.Connect()
			if err != nil {
				return err
			}
			found, err := smoke.Run(c.Context(), cn, func(step string) { _, _ = fmt.Fprintln(ic.Err, step) })
			if err != nil {
				return err
			}
			found = smoke.WithProblems(c.Context(), cn, found, preflight.LevelFail)
			if err := ic.Print(found, func(w io.Writer) { command.FindingRows(w, found) }); err != nil {
				return err
			}
			if preflight.Worst(found) == preflight.LevelFail {
				return errors.New("the smoke test failed")
			}
			return nil
		},
	}
}
