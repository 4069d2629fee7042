package cluster

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (nc nodeCommands) nodeEvacuate() *cobra.Command {
	var deadline time.Duration
	c := &cobra.Command{
		Use:   "evacuate [NODE]",
		Short: "Save a node's sandboxes elsewhere before its host disappears",
		Long: "Pause a node's sandboxes, shut down its VMs, and copy the sandboxes to other nodes or the bucket.\n\n" +
			"Call it on the host, without NODE, when a spot instance gets its notice. The sandboxes continue on other\n" +
			"nodes with their processes. The command fails if something remains that only this node has.\n\n" +
			"The node then starts nothing until `cloister node uncordon`, or a restart of its daemon. An ephemeral\n" +
			"node leaves the cluster instead.",
		Example:           "  sudo cloister node evacuate --deadline 90s\n  cloister node evacuate node-1",
		Args:              atMostOneNode,
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			if deadline < time.Second || deadline > types.MaxEvacuationDeadline {
				return &command.UsageError{Err: fmt.Errorf("deadline %s: must be from 1s to 1h", deadline)}
			}
			cn, err := nc.Target.Connect()
			if err != nil {
				return err
			}
			node, err := nc.nodeOrOwn(cn, args)
			if err != nil {
				return err
			}
			e, err := cn.API.EvacuateNode(c.Context(), node, client.EvacuateNodeRequest{DeadlineSeconds: int64(deadline / time.Second)})
			if err != nil {
				return cn.Check(err)
			}
			if err := nc.Print(e, func(w io.Writer) { printEvacuation(w, &e) }); err != nil || len(e.Remaining) == 0 {
				return err
			}
			return fmt.Errorf("the evacuation of node %s is incomplete: what is listed would be lost with its disk", e.NodeName)
		},
	}
	config.DurationVar(c.Flags(), &deadline, "deadline", types.DefaultEvacuationDeadline, "time limit; the smallest sandboxes are saved first")
	return c
}

func atMostOneNode(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	return command.Exactly(1, "one node, or none for this host's")(c, args)
}

// nodeOrOwn returns the node in the arguments, or else that of this host.
func (nc nodeCommands) nodeOrOwn(cn *clientconn.Conn, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	if id := nc.ownNode(); cn.Local && id != "" {
		return id, nil
	}
	return "", &command.UsageError{Err: errors.New("node evacuate: name a node, or run the command as root on a node's host")}
}

func printEvacuation(w io.Writer, e *client.Evacuation) {
	command.Row(w, fmt.Sprintf("node %s: %d sandboxes stored elsewhere, %d VMs shut down", e.NodeName, len(e.Sandboxes), len(e.VMs)))
	for _, r := range e.Remaining {
		command.Row(w, fmt.Sprintf("%s %s remains: %s", r.Kind, r.ID, r.Reason))
	}
}
