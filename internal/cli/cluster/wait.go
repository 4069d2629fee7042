//go:build linux

package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

const (
	// defaultWaitTimeout is the default timeout of `cloister wait`, and waitPollInterval its polling interval.
	defaultWaitTimeout = 5 * time.Minute
	waitPollInterval   = 100 * time.Millisecond
)

// conditions returns the checks by name. Each returns the reason why its condition is not met, or "" once it is.
func (cc clusterCommands) conditions() map[string]func(context.Context) (string, error) {
	return map[string]func(context.Context) (string, error){"ready": cc.isReady, "ipam": cc.hasAddresses, "schedulable": cc.isSchedulable}
}

func (cc clusterCommands) waitCommand() *cobra.Command {
	var what string
	var timeout time.Duration
	kinds := []string{"ready", "ipam", "schedulable"}
	c := &cobra.Command{
		Use:   "wait --for ready|ipam|schedulable",
		Short: "Wait until this host or the cluster is ready",
		Long: "Wait until a condition is met:\n\n" +
			"  ready        the daemon has started and belongs to a cluster\n" +
			"  ipam         this node has an address range for sandbox networks, and can assign from it on its own\n" +
			"  schedulable  a node accepts new sandboxes, and a template exists",
		Example: "  cloister wait --for schedulable --timeout 2m",
		Args:    command.Exactly(0, "no arguments"),
	}
	c.Flags().StringVar(&what, "for", "ready", "`condition` to wait for: "+strings.Join(kinds, ", "))
	config.DurationVar(c.Flags(), &timeout, "timeout", defaultWaitTimeout, "give up after this `duration`")
	_ = c.RegisterFlagCompletionFunc("for", cobra.FixedCompletions(kinds, cobra.ShellCompDirectiveNoFileComp))
	c.RunE = func(c *cobra.Command, _ []string) error {
		if !slices.Contains(kinds, what) {
			return &command.UsageError{Err: fmt.Errorf("--for %q: must be one of %s", what, strings.Join(kinds, ", "))}
		}
		return cc.wait(c.Context(), what, timeout)
	}
	return c
}

func (cc clusterCommands) primeCommand() *cobra.Command {
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "prime",
		Short: "Wait until this node has addresses for sandbox networks",
		Long: "Wait until this node has addresses for sandbox networks.\n\n" +
			"This is the same as `cloister wait --for ipam`.",
		Example: "  sudo cloister prime --timeout 1m",
		Args:    command.Exactly(0, "no arguments"),
		RunE:    func(c *cobra.Command, _ []string) error { return cc.wait(c.Context(), "ipam", timeout) },
	}
	config.DurationVar(c.Flags(), &timeout, "timeout", defaultWaitTimeout, "give up after this `duration`")
	return c
}

func (cc clusterCommands) wait(ctx context.Context, what string, timeout time.Duration) error {
	holds := cc.conditions()[what]
	within, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(waitPollInterval)
	defer tick.Stop()
	why := "no response"
	for {
		now, err := holds(within)
		switch {
		case err == nil && now == "":
			return nil
		case within.Err() != nil: // timed out; keep the previous reason
		case err != nil && !isTemporary(err):
			return err
		case err != nil && cc.Target.APIURL == "":
			err = daemoncmd.WithStopReason(err, cc.Target.DataDir)
			if discovery.WasRefused(cc.Target.DataDir) {
				return err
			}
			why = err.Error()
		case err != nil:
			why = err.Error()
		default:
			why = now
		}
		select {
		case <-within.Done():
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return &command.StateError{Err: fmt.Errorf("not %s after %s: %s", strings.Replace(what, "ipam", "ready to assign addresses", 1), timeout, why)}
		case <-tick.C:
		}
	}
}

// isTemporary reports whether an error is temporary, because the daemon is not running yet or is still starting.
func isTemporary(err error) bool {
	_, away := errors.AsType[*clientconn.UnreachableError](err)
	return away || client.IsBusy(err)
}

func (cc clusterCommands) isReady(ctx context.Context) (string, error) {
	cn, err := cc.Target.Connect()
	if err != nil {
		return "", err
	}
	st, err := cn.API.GetStatus(ctx)
	if err != nil {
		return "", cn.Check(err)
	}
	if st.Member != nil && st.Member.Refused != "" {
		return st.Member.Refused, nil
	}
	if alone := st.Member == nil && st.Project == "" && counts(st.Nodes) == "none"; !st.Ready && !alone { // a node that cannot reach its server is ready, because its sandboxes keep running
		return "the daemon is starting", nil
	}
	return "", nil
}

func (cc clusterCommands) hasAddresses(ctx context.Context) (string, error) {
	m, err := cc.localState(ctx)
	if err != nil {
		return "", err
	}
	if m.Addresses.Ready {
		local := client.NewLocal(cc.Target.Socket())
		defer local.Close()
		if st, err := local.GetStatus(ctx); err == nil && st.Member != nil { // a removed node's addresses are reassigned
			return st.Member.Refused, nil
		}
	}
	return m.Addresses.Reason, nil
}

func (cc clusterCommands) isSchedulable(ctx context.Context) (string, error) {
	cn, err := cc.Target.Connect()
	if err != nil {
		return "", err
	}
	st, err := cn.API.GetStatus(ctx)
	if err == nil && st.Templates == 0 {
		return "there is no template yet", nil
	}
	var nodes []client.Node
	if err == nil {
		nodes, err = cn.API.ListNodes(ctx)
	}
	if err != nil {
		return "", cn.Check(err)
	}
	if !slices.ContainsFunc(nodes, func(n client.Node) bool { return n.State == "ready" && !n.Cordoned }) {
		return "no node accepts new sandboxes", nil
	}
	return "", nil
}
