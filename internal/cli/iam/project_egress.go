package iam

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (a iamCommands) projectSetEgress() *cobra.Command {
	c := a.SetEgress(&cobra.Command{
		Use:   "set-egress NAME",
		Short: "Set a project's outbound ceiling",
		Long: "Set a project's outbound ceiling: all that its sandboxes, builds and VMs may reach.\n\n" +
			"The rules of existing sandboxes and VMs are narrowed to it. Raising or removing it widens no rules.",
		Example:           "  cloister project set-egress course --no-internet --allow-out pypi.org,files.pythonhosted.org",
		Args:              command.Exactly(1, "one project"),
		ValidArgsFunction: a.Complete(1, command.ProjectNames),
	}, func(ctx context.Context, api *client.Client, name string, rules *client.EgressLists) (any, *client.EgressLists, error) {
		switch strings.Join(rules.Deny, ",") {
		case "":
			return rules, rules, api.DeleteEgressCeiling(ctx, name)
		case client.AllTraffic:
			return rules, rules, api.SetEgressCeiling(ctx, name, client.EgressCeiling{Allow: rules.Allow})
		}
		return nil, nil, &command.UsageError{Err: errors.New("a ceiling is an allow list: use --no-internet and --allow-out")}
	})
	_ = c.Flags().MarkHidden("deny-out") // SetEgress defines it
	return c
}
