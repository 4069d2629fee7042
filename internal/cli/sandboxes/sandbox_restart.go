package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (sc sandboxCommands) sandboxRestart() *cobra.Command {
	var outdated, yes bool
	var res resourceFlags
	c := &cobra.Command{
		Use:   "restart ID...",
		Short: "Restart sandboxes from their files, optionally with another size",
		Long: "Restart sandboxes from their files, on their node's current gVisor version, and print their IDs.\n\n" +
			"Their processes are killed and their memory is discarded. A running sandbox keeps its timeout. A\n" +
			"paused one is booted and paused again.\n\n" +
			"--cpus, --memory, --disk and --gpus resize them. The disk can only grow.",
		Example: "  cloister sandbox restart inx8o7vmx4f993ay4qv0\n  cloister sandbox restart inx8o7vmx4f993ay4qv0 --memory 4GiB --disk 40GiB\n" +
			"  cloister sandbox restart --outdated --project all",
		Args: func(c *cobra.Command, args []string) error {
			if outdated {
				return command.Exactly(0, "no sandbox IDs with --outdated")(c, args)
			}
			return someIDs(c, args)
		},
		ValidArgsFunction: sc.Complete(0, sandboxNames),
		RunE: func(c *cobra.Command, ids []string) error {
			size, err := res.read()
			switch resize := size != (client.Resources{}); {
			case err != nil:
				return err
			case !resize && slices.ContainsFunc([]string{"cpus", "memory", "disk"}, c.Flags().Changed):
				return &command.UsageError{Err: errors.New("--cpus, --memory and --disk must be above zero")}
			case resize && outdated:
				return &command.UsageError{Err: errors.New("--outdated cannot be combined with --cpus, --memory, --disk or --gpus")}
			case resize:
				return sc.each(c.Context(), ids, func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
					return cn.API.ResizeSandbox(c.Context(), id, size)
				})
			case outdated:
				return sc.restartOutdated(c.Context(), yes)
			}
			return sc.each(c.Context(), ids, func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
				return cn.API.RestartSandbox(c.Context(), id)
			})
		},
	}
	res.add(c, "unchanged")
	c.Flags().BoolVar(&outdated, "outdated", false, "restart the sandboxes that are on an older gVisor version, up to 1000 at a time")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "with --outdated: skip the confirmation prompt")
	return c
}

func (sc sandboxCommands) restartOutdated(ctx context.Context, yes bool) error {
	cn, err := sc.Target.Connect()
	if err != nil {
		return err
	}
	st, err := cn.API.GetStatus(ctx)
	if err != nil {
		return cn.Check(err)
	}
	var ids []string
	projects := map[string]string{}
	if st.Outdated != nil {
		for _, item := range st.Outdated.Items {
			if item.Kind == "sandbox" {
				ids, projects[item.Name] = append(ids, item.Name), item.Project
			}
		}
	}
	if len(ids) > 0 && !yes {
		if err := sc.Confirm(ctx, fmt.Sprintf("Restart %d sandboxes, and kill their processes?", len(ids))); err != nil {
			return err
		}
	}
	return sc.each(ctx, ids, func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
		return cn.API.WithProject(projects[id]).RestartSandbox(ctx, id)
	})
}
