package iam

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (a iamCommands) projectCheckpointEvery() *cobra.Command {
	return &cobra.Command{
		Use:   "checkpoint-every NAME INTERVAL|off",
		Short: "Set the interval between the recovery points of a project's sandboxes",
		Long: "Set the interval between the recovery points of a project's new sandboxes.\n\n" +
			"An interval on a template or on a create request takes precedence.",
		Example:           "  cloister project checkpoint-every agents 5m",
		Args:              command.Exactly(2, "a project and an interval such as 5m, or off"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := a.Target.Connect()
			if err != nil {
				return err
			}
			p, err := cn.API.UpdateProject(c.Context(), args[0], client.UpdateProjectRequest{CheckpointEvery: &args[1]})
			if err != nil {
				return cn.Check(err)
			}
			return a.Print(p, func(io.Writer) {})
		},
	}
}
