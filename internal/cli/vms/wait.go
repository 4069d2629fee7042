package vms

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc commands) wait() *cobra.Command {
	return &cobra.Command{
		Use:   "wait NAME...",
		Short: "Wait until VMs have booted",
		Long: "Wait until the guest agent of each VM responds and its user exists.\n\n" +
			"The command fails if a VM stops, or if its agent has not responded ten minutes after the start.\n" +
			"A VM that was shut down with its host gets a minute to start again.",
		Example:           "  cloister vm wait web",
		Args:              command.OneOrMore("VMs"),
		ValidArgsFunction: vc.Complete(0, vmNames),
		RunE: func(c *cobra.Command, names []string) error {
			return vc.Each(c.Context(), names, func(cn *clientconn.Conn, name string) error { return awaitReady(c.Context(), cn, name) })
		},
	}
}

// withWait adds --wait to a command whose arguments are VMs that it starts.
func (vc commands) withWait(c *cobra.Command) *cobra.Command {
	wait, run := c.Flags().Bool("wait", false, "wait until the guest has booted, as 'vm wait' does"), c.RunE
	c.RunE = func(c *cobra.Command, names []string) error {
		if err := run(c, names); err != nil || !*wait {
			return err
		}
		cn, err := vc.Target.Connect()
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := awaitReady(c.Context(), cn, name); err != nil {
				return cn.Check(err)
			}
		}
		return nil
	}
	return c
}

// autostartTimeout limits the wait for the start of an interrupted VM, because its node may stay evacuated.
const autostartTimeout = time.Minute

func awaitReady(ctx context.Context, cn *clientconn.Conn, name string) error {
	for start := time.Now(); ; {
		v, err := cn.API.GetVM(ctx, name)
		switch {
		case err != nil || v.Readiness == "ready":
			return err
		case v.Readiness == "booting" || v.State == "creating" || v.State == "stopping":
		case v.Interrupted && time.Since(start) < autostartTimeout:
		case v.Readiness == "no_agent":
			return &command.StateError{Err: fmt.Errorf("VM %s is running, but has no guest agent: check its screen with `cloister vm vnc %s`", v.Name, v.Name)}
		case v.State == "running":
			return &command.StateError{Err: fmt.Errorf("VM %s is running, but its node or the server is too old to report readiness", v.Name)}
		default:
			return &command.StateError{Err: fmt.Errorf("VM %s is %s: %s", v.Name, v.State, clientconn.Printable(v.Reason))}
		}
		if !retry.Wait(ctx, pollInterval) {
			return fmt.Errorf("VM %s is still booting: %w", v.Name, ctx.Err())
		}
	}
}

// reasonOf explains a VM's state. Scripts read the state itself, so that stays "running" during the boot.
func reasonOf(v *client.VM) string {
	if v.Readiness == "booting" {
		return v.Readiness
	}
	return command.OrDash(v.Reason)
}
