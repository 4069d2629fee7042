package sandboxes

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

// defaultPlacement is the argument that resets a template to the cluster's placement setting.
const defaultPlacement = "default"

func (tc templateCommands) templatePlacement() *cobra.Command {
	return &cobra.Command{
		Use:   "placement NAME on_demand|all|NUMBER|default",
		Short: "Set how many nodes prefetch a template",
		Long: "Set how many nodes prefetch a template.\n\n" +
			"  on_demand  a node fetches the template when it first needs it\n" +
			"  all        every node prefetches it\n" +
			"  NUMBER     this many nodes prefetch it\n" +
			"  default    use the template-placement setting\n\n" +
			"Nodes prefetch in the background, including nodes that join later.",
		Example:           "  cloister template placement app all\n  cloister template placement app 3\n  cloister template placement app default",
		Args:              command.Exactly(2, "a template and on_demand, all, a number of nodes, or default"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			word := args[1]
			if word == defaultPlacement {
				word = ""
			}
			return tc.updateTemplate(c, args[0], client.UpdateTemplateRequest{Placement: &word})
		},
	}
}

func (tc templateCommands) templateSelector() *cobra.Command {
	var affinity, tolerations string
	c := &cobra.Command{
		Use:   "node-selector NAME [SELECTOR]",
		Short: "Set which nodes can run a template's sandboxes",
		Long: "Set which nodes can run a template's sandboxes.\n\n" +
			"SELECTOR lists the labels that a node must have. Without one, any node qualifies. Metadata on a\n" +
			"create request takes precedence. Pass an empty --affinity or --tolerations to clear it.",
		Example:           "  cloister template node-selector app 'disk=ssd,zone in (a,b)'\n  cloister template node-selector app --tolerations gpu=only:NoSchedule",
		Args:              oneOrTwoArgs("a template and an optional selector"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			in := client.UpdateTemplateRequest{}
			if c.Flags().Changed("affinity") {
				in.NodeAffinity = &affinity
			}
			if c.Flags().Changed("tolerations") {
				in.Tolerations = &tolerations
			}
			if len(args) > 1 {
				in.NodeSelector = &args[1]
			} else if in == (client.UpdateTemplateRequest{}) {
				in.NodeSelector = new(string)
			}
			return tc.updateTemplate(c, args[0], in)
		},
	}
	c.Flags().StringVar(&affinity, "affinity", "", "preferred nodes: `SELECTOR*WEIGHT;...`")
	c.Flags().StringVar(&tolerations, "tolerations", "", "tolerated taints: `KEY=VALUE:EFFECT,...`")
	return c
}

func (tc templateCommands) templateIdle() *cobra.Command {
	return &cobra.Command{
		Use:   "idle NAME on|off",
		Short: "Set whether a template's sandboxes use an idle timeout",
		Long: "Set whether a template's sandboxes use an idle timeout.\n\n" +
			"With on, a sandbox's timeout counts from its last activity.",
		Example:           "  cloister template idle app on",
		Args:              command.Exactly(2, "a template and on or off"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			on := args[1] == "on"
			if !on && args[1] != "off" {
				return &command.UsageError{Err: fmt.Errorf("%q: must be on or off", args[1])}
			}
			return tc.updateTemplate(c, args[0], client.UpdateTemplateRequest{IdleTimeout: &on})
		},
	}
}

func (tc templateCommands) templateEngine() *cobra.Command {
	return &cobra.Command{
		Use:   "engine NAME gvisor|qemu|container|default",
		Short: "Set the engine for a template's sandboxes",
		Long: "Set the engine for a template's sandboxes.\n\n" +
			"The qemu engine runs each sandbox in a Linux VM, and container on the host's kernel. With default, the\n" +
			"sandbox's project selects the engine. Running sandboxes are not affected. An engine on a create\n" +
			"request takes precedence.",
		Example:           "  cloister template engine app qemu",
		Args:              command.Exactly(2, "a template and gvisor, qemu, container or default"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			return tc.updateTemplate(c, args[0], client.UpdateTemplateRequest{Engine: command.EngineSetting(args[1])})
		},
	}
}

func (tc templateCommands) templateSetEgress() *cobra.Command {
	return tc.SetEgress(&cobra.Command{
		Use:               "set-egress NAME",
		Short:             "Set a template's default outbound rules",
		Long:              "Set a template's default outbound rules.\n\nThey apply to its later builds, and to new sandboxes that request no rules.",
		Example:           "  cloister template set-egress app --no-internet --allow-out pypi.org,files.pythonhosted.org",
		Args:              command.Exactly(1, "one template"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
	}, func(ctx context.Context, api *client.Client, name string, rules *client.EgressLists) (any, *client.EgressLists, error) {
		t, err := api.UpdateTemplate(ctx, name, client.UpdateTemplateRequest{Egress: rules})
		return t, t.Egress, err
	})
}

// engineFlag adds the --engine flag.
func engineFlag(c *cobra.Command, at *string, help string) {
	c.Flags().StringVar(at, "engine", "", help)
	_ = c.RegisterFlagCompletionFunc("engine", cobra.FixedCompletions(command.EngineNames(), cobra.ShellCompDirectiveNoFileComp)) // the flag is defined above
}

// oneOrTwoArgs requires one or two arguments.
func oneOrTwoArgs(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) < 1 || len(args) > 2 || args[0] == "" {
			return &command.UsageError{Err: fmt.Errorf("%s: expected %s, got %s; see `%s --help`", strings.TrimPrefix(c.CommandPath(), "cloister "), what, command.Quoted(args), c.CommandPath())}
		}
		return nil
	}
}

func (tc templateCommands) updateTemplate(c *cobra.Command, name string, in client.UpdateTemplateRequest) error {
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	t, err := cn.API.UpdateTemplate(c.Context(), name, in)
	if err != nil {
		return cn.Check(err)
	}
	return tc.Print(t, func(io.Writer) {})
}
