package iam

import (
	"fmt"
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
			return a.setDefaults(c, args[0], client.UpdateProjectRequest{CheckpointEvery: &args[1]})
		},
	}
}

func (a iamCommands) projectEngine() *cobra.Command {
	return &cobra.Command{
		Use:   "engine NAME gvisor|qemu|container|default",
		Short: "Set the default engine of a project's sandboxes",
		Long: "Set the default engine of a project's new sandboxes and template builds.\n\n" +
			"An engine on a template or on a create request takes precedence. With default, the setting\n" +
			"default-engine applies. The engine container needs a node with the project in container-projects.",
		Example:           "  cloister project engine evals container",
		Args:              command.Exactly(2, "a project and gvisor, qemu, container or default"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			return a.setDefaults(c, args[0], client.UpdateProjectRequest{Engine: command.EngineSetting(args[1])})
		},
	}
}

func (a iamCommands) projectConvertSaves() *cobra.Command {
	return &cobra.Command{
		Use:   "convert-saves NAME on|off",
		Short: "Set whether a project's containers save files when asked for memory",
		Long: "Set whether a project's containers save files when asked for memory.\n\n" +
			"The engine container cannot save memory, which a pause, snapshot, fork or auto-pause requests by\n" +
			"default. With off, such a request is rejected. With on, it saves only the files: the sandbox then\n" +
			"boots again, and loses its processes. Sandboxes of other engines are not affected.",
		Example:           "  cloister project convert-saves evals on",
		Args:              command.Exactly(2, "a project and on or off"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			on := args[1] == "on"
			if !on && args[1] != "off" {
				return &command.UsageError{Err: fmt.Errorf("%q: must be on or off", args[1])}
			}
			return a.setDefaults(c, args[0], client.UpdateProjectRequest{ConvertSaves: &on})
		},
	}
}

func (a iamCommands) setDefaults(c *cobra.Command, project string, in client.UpdateProjectRequest) error {
	cn, err := a.Target.Connect()
	if err != nil {
		return err
	}
	p, err := cn.API.UpdateProject(c.Context(), project, in)
	if err != nil {
		return cn.Check(err)
	}
	return a.Print(p, func(io.Writer) {})
}

// defaultsRows prints the defaults that a project has set.
func defaultsRows(w io.Writer, p *client.Project) {
	if p.CheckpointEvery != "" {
		command.Row(w, "checkpoint every", p.CheckpointEvery)
	}
	if p.Engine != "" {
		command.Row(w, "engine", p.Engine)
	}
	if p.ConvertSaves {
		command.Row(w, "convert saves", "on")
	}
}
