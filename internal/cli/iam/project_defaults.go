package iam

import (
	"fmt"
	"io"
	"strings"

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
		RunE:              a.setSwitch(func(in *client.UpdateProjectRequest, on *bool) { in.ConvertSaves = on }),
	}
}

func (a iamCommands) projectCreateWait() *cobra.Command {
	return &cobra.Command{
		Use:   "create-wait NAME DURATION|off",
		Short: "Set how long a project's creates wait for capacity or quota",
		Long: "Set how long a project's creates, forks and resumes wait for capacity or quota, up to 1h.\n\n" +
			"By default they wait 30s for a full node, and a full quota refuses them. With off, a create that\n" +
			"does not fit fails immediately. The metadata key cloister.dev/create-wait of a request takes\n" +
			"precedence. The client's request timeout must allow for the wait.",
		Example:           "  cloister project create-wait evals 10m",
		Args:              command.Exactly(2, "a project and a duration such as 10m, or off"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			return a.setDefaults(c, args[0], client.UpdateProjectRequest{CreateWait: &args[1]})
		},
	}
}

func (a iamCommands) projectBuildEnv() *cobra.Command {
	return &cobra.Command{
		Use:   "build-env NAME non-secret|all|none",
		Short: "Set which build variables reach a project's sandboxes",
		Long: "Set which variables a template retains from a build through E2B's API.\n\n" +
			"With non-secret, a variable whose name marks a credential, such as GH_TOKEN, exists only during\n" +
			"the build, and so does a URL with a password. This is the default. It does not apply to the\n" +
			"tasks of Harbor, Inspect and verifiers. Existing templates are not affected.",
		Example:           "  cloister project build-env default non-secret",
		Args:              command.Exactly(2, "a project and non-secret, all or none"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			return a.setDefaults(c, args[0], client.UpdateProjectRequest{BuildEnv: &args[1]})
		},
	}
}

func (a iamCommands) projectImageMode() *cobra.Command {
	return &cobra.Command{
		Use:   "image-mode NAME auto|docker|e2b",
		Short: "Set whether a project's images behave as in Docker or as on E2B",
		Long: "Set what builds and pulls add to an image.\n\n" +
			"With docker, the image's files, accounts and keys stay unchanged, its USER and WORKDIR apply, and only a Docker\n" +
			"that a step installed starts.\n" +
			"With e2b, it gets the account user, sudo and other tools, and its services start.\n" +
			"With auto, the default, image names and the tasks of Harbor, Inspect and verifiers get docker, and other builds e2b.\n" +
			"Existing templates retain their mode until they are built again.",
		Example:           "  cloister project image-mode default e2b",
		Args:              command.Exactly(2, "a project and auto, docker or e2b"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE: func(c *cobra.Command, args []string) error {
			return a.setDefaults(c, args[0], client.UpdateProjectRequest{ImageMode: &args[1]})
		},
	}
}

func (a iamCommands) projectImageUser() *cobra.Command {
	return &cobra.Command{
		Use:   "image-user NAME on|off",
		Short: "Set whether a project's sandboxes use an image's USER and WORKDIR",
		Long: "Set whether sandboxes that are created from an image name use the image's USER and WORKDIR.\n\n" +
			"The option of a create request takes precedence. Existing sandboxes are not affected.",
		Example:           "  cloister project image-user evals on",
		Args:              command.Exactly(2, "a project and on or off"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE:              a.setSwitch(func(in *client.UpdateProjectRequest, on *bool) { in.ImageUser = on }),
	}
}

func (a iamCommands) projectCommandText() *cobra.Command {
	return &cobra.Command{
		Use:   "command-text NAME on|off",
		Short: "Set whether the records of a project's sandboxes store the text of commands",
		Long: "Set whether the records of a project's new sandboxes store the text of commands.\n\n" +
			"A command can contain secrets. Its first 256 bytes stay in the history and its backups, where everyone\n" +
			"who may use the project's sandboxes can read them. With off, existing records retain their text.",
		Example:           "  cloister project command-text evals on",
		Args:              command.Exactly(2, "a project and on or off"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
		RunE:              a.setSwitch(func(in *client.UpdateProjectRequest, on *bool) { in.CommandText = on }),
	}
}

// setSwitch returns the action of a command whose arguments are a project and on or off.
func (a iamCommands) setSwitch(set func(in *client.UpdateProjectRequest, on *bool)) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		if args[1] != "on" && args[1] != "off" {
			return &command.UsageError{Err: fmt.Errorf("%q: must be on or off", args[1])}
		}
		var in client.UpdateProjectRequest
		set(&in, new(args[1] == "on"))
		return a.setDefaults(c, args[0], in)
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
	for _, row := range [][2]string{
		{"checkpoint every", p.CheckpointEvery},
		{"engine", p.Engine},
		{"create wait", p.CreateWait},
		{"build env", p.BuildEnv},
		{"image mode", p.ImageMode},
		{"image names", p.ImageNameMode},
		{"retain paused", p.RetainPaused},
		{"retain snapshots", p.RetainSnapshots},
		{"retain templates", p.RetainTemplates},
	} {
		if row[1] != "" {
			command.Row(w, row[0], row[1])
		}
	}
	if p.Services != nil {
		command.Row(w, "services", strings.Join(*p.Services, ", "))
	}
	if p.CommandText {
		command.Row(w, "command text", "on")
	}
	if p.ImageUser {
		command.Row(w, "image user", "on")
	}
	if p.ConvertSaves {
		command.Row(w, "convert saves", "on")
	}
}
