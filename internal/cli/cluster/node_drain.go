package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/sandboxes"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// drainPoll is the polling interval during a drain.
const drainPoll = 500 * time.Millisecond

// defaultDrainTimeout is the default of --timeout.
const defaultDrainTimeout = 10 * time.Minute

func (nc nodeCommands) nodeDrain() *cobra.Command {
	var timeout time.Duration
	var d client.DrainNodeRequest
	var dryRun bool
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move a node's sandboxes to other nodes",
		Long: "Cordon a node and move its running and paused sandboxes to other nodes.\n\n" +
			"Sandboxes with volumes move if another node can reach those. --all also moves the VMs, and the local\n" +
			"volumes that sandboxes mount. Those sandboxes are paused during the copy.\n\n" +
			"The command shows progress until the node is drained. Interrupting it does not stop the drain. To\n" +
			"cancel the drain, run `cloister node uncordon`.",
		Example:           "  cloister node drain node-1\n  cloister node drain node-1 --all --dry-run\n  cloister node drain node-1 --timeout 10m --force",
		Args:              command.Exactly(1, "one node, by name or ID"),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			if dryRun {
				return nc.planDrain(c.Context(), args[0], d)
			}
			if d.Force && !c.Flags().Changed("timeout") {
				timeout = 0
			}
			d.TimeoutSeconds = int64(timeout / time.Second)
			return nc.drainNode(c.Context(), args[0], d)
		},
	}
	config.DurationVar(c.Flags(), &timeout, "timeout", defaultDrainTimeout, "time limit; remaining sandboxes stay, unless --force kills them; 0 means no limit\n(--force without --timeout has no limit, and immediately kills those that cannot move)")
	c.Flags().IntVar(&d.MaxParallel, "max-parallel", 0, "maximum number of concurrent moves; 0 means 4")
	c.Flags().BoolVar(&d.Force, "force", false, "kill sandboxes that cannot be moved")
	c.Flags().BoolVar(&d.All, "all", false, "also move VMs, and the local volumes that sandboxes mount")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only list what would move and what would stay")
	c.Flags().StringVar(&d.Reason, "reason", "", "reason `TEXT`, shown by 'node show'")
	return c
}

func (nc nodeCommands) planDrain(ctx context.Context, node string, d client.DrainNodeRequest) error {
	if err := sandboxes.DrainList(ctx, nc.App, node, d); err != nil {
		return err
	}
	nc.Notes("note: each move was checked alone, so the moves may not fit together; a move also fails if its target cannot reach the storage, " +
		"or if its sandbox holds a lock")
	return nil
}

// drainNode starts a drain and shows its progress until it finishes.
func (nc nodeCommands) drainNode(ctx context.Context, node string, d client.DrainNodeRequest) error {
	cn, err := nc.Target.Connect()
	if err != nil {
		return err
	}
	n, err := cn.API.DrainNode(ctx, node, d)
	if err != nil {
		return cn.Check(err)
	}
	bar := command.NewProgress(nc.Err)
	defer bar.End()
	reported := make(map[string]struct{})
	for n.Drain != nil && n.Drain.DoneAt.IsZero() {
		if why := newDrainReason(n.Drain, reported); why != "" {
			bar.Line(why)
		}
		bar.Update(drainText(n), drainFraction(n.Drain))
		select {
		case <-ctx.Done():
			bar.Line(fmt.Sprintf("stopped watching; node %s is still draining: cancel with `cloister node uncordon %s`", n.Name, n.Name))
			return ctx.Err()
		case <-time.After(drainPoll):
		}
		if n, err = cn.API.GetNode(ctx, n.ID); err != nil && ctx.Err() == nil {
			return cn.Check(err)
		}
	}
	if n.Drain != nil && n.Drain.Error == "" {
		bar.Update(drainText(n), 1)
	}
	bar.End()
	if err := nc.Print(n, func(w io.Writer) { printDrainResult(w, n) }); err != nil {
		return err
	}
	machines, err := cn.API.WithProject(command.AllProjects).ListVMs(ctx)
	if err != nil {
		machines, _ = cn.API.ListVMs(ctx) // an operator sees only one project
	}
	for _, v := range machines {
		if v.NodeID == n.ID {
			_, _ = fmt.Fprintf(nc.Err, "warning: VM %s (%s) stays on node %s: move it with `cloister vm move %s NODE`, or drain with --all\n", v.Name, v.State, n.Name, v.ID)
		}
	}
	switch {
	case n.Drain == nil:
		return fmt.Errorf("the drain of node %s was canceled", n.Name)
	case n.Drain.Error != "":
		return errors.New(n.Drain.Error)
	}
	return nil
}

// printDrainResult prints the result of a drain, with the sandboxes that remain and why.
func printDrainResult(w io.Writer, n client.Node) {
	switch {
	case n.Drain == nil: // canceled; drainNode returns the error
	case n.Drain.Error != "":
		for _, f := range n.Drain.Failed {
			command.Row(w, "sandbox "+f.ID+" not moved: "+f.Reason)
		}
	default:
		command.Row(w, fmt.Sprintf("node %s drained: %s", n.Name, drainTotals(n.Drain)))
		for _, f := range n.Drain.Failed {
			command.Row(w, "sandbox "+f.ID+": "+f.Reason)
		}
	}
}

// drainTotals describes what a drain has done. It names the sandboxes only if it has moved volumes or VMs too.
func drainTotals(d *client.Drain) string {
	var parts []string
	add := func(n int, one, many string) {
		if n == 1 {
			parts = append(parts, "1 "+one)
		} else if n > 1 {
			parts = append(parts, fmt.Sprintf("%d %s", n, many))
		}
	}
	if d.MovedVolumes+d.MovedVMs == 0 {
		parts = append(parts, fmt.Sprintf("%d moved", d.Moved))
		add(d.Ended, "killed", "killed")
	} else {
		add(d.Moved, "sandbox moved", "sandboxes moved")
		add(d.Ended, "sandbox killed", "sandboxes killed")
		add(d.MovedVolumes, "volume moved", "volumes moved")
		add(d.MovedVMs, "VM moved", "VMs moved")
	}
	return strings.Join(parts, ", ")
}

// newDrainReason returns the reason why a drain is blocked, only once for the node and once for each sandbox, because the reasons contain
// numbers that keep changing. reported records what was already returned.
func newDrainReason(d *client.Drain, reported map[string]struct{}) string {
	var about, why string
	switch {
	case d.Stuck != "":
		why = "nothing can be moved now: " + d.Stuck
	case len(d.Failed) > 0:
		about = d.Failed[0].ID
		why = fmt.Sprintf("sandbox %s cannot move now: %s", about, d.Failed[0].Reason)
	default:
		return ""
	}
	if _, known := reported[about]; known {
		return ""
	}
	reported[about] = struct{}{}
	return why
}

// drainFraction returns how much of a drain is done. Each thing that it waits for counts like a sandbox.
func drainFraction(d *client.Drain) float64 {
	done, left := d.Moved+d.Ended, d.Left+len(d.Waiting)
	if left == 0 {
		return 1
	}
	return float64(done) / float64(done+left)
}

// drainText formats the progress of a drain on one line.
func drainText(n client.Node) string {
	d := n.Drain
	parts := []string{fmt.Sprintf("%s: %d moved, %d left", n.Name, d.Moved, d.Left)}
	if d.Ended > 0 {
		parts = append(parts, fmt.Sprintf("%d killed", d.Ended))
	}
	if len(d.Failed) > 0 {
		parts = append(parts, fmt.Sprintf("%d cannot move now", len(d.Failed)))
	}
	return strings.Join(append(parts, d.Waiting...), "; ")
}

func (nc nodeCommands) nodeRemove() *cobra.Command {
	var force, replaceToken bool
	c := &cobra.Command{
		Use:     "rm NODE",
		Aliases: []string{"remove"},
		Short:   "Remove a node from the cluster",
		Long: "Remove a node from the cluster and revoke its certificate.\n\n" +
			"If the node is down, its sandboxes are recovered from their replicas and recovery points. Power off\n" +
			"its host first, or they may run twice. A reachable node with sandboxes is not removed, unless --force\n" +
			"kills them.\n\n" +
			"A launched host, or anyone with its disk, can rejoin until the launch token is replaced: use\n" +
			"--replace-token after a leak.",
		Example:           "  cloister node drain node-1 && cloister node rm node-1\n  cloister node rm node-1 --force",
		Args:              command.Exactly(1, "one node, by name or ID"),
		ValidArgsFunction: nc.Complete(1, nodeNames),
		RunE: func(c *cobra.Command, args []string) error {
			return nc.removeMember(c.Context(), removal{
				role: "node", ref: args[0], replaceToken: replaceToken,
				remove: func(ctx context.Context, cn *clientconn.Conn) error { return cn.API.RemoveNode(ctx, args[0], force) },
			})
		},
	}
	replaceTokenFlag(c, &replaceToken)
	c.Flags().BoolVar(&force, "force", false, "kill the node's sandboxes; paused sandboxes without a replica are lost")
	return c
}
