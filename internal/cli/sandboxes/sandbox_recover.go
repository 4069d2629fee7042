package sandboxes

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

const keyCheckpointEvery = client.CheckpointEveryKey

func (sc sandboxCommands) sandboxRecover() *cobra.Command {
	var timeout time.Duration
	var hostIsOff bool
	c := &cobra.Command{
		Use:   "recover ID...",
		Short: "Return lost or failed sandboxes to their recovery points",
		Long: "Return lost or failed sandboxes to their recovery points, resume them, and print their IDs.\n\n" +
			"The recovery point is the last pause, or the last checkpoint of --checkpoint-every. A sandbox retains\n" +
			"it for a day after it ends. What the sandbox did after that point is lost.",
		Example: "  cloister sandbox recover inx8o7vmx4f993ay4qv0",
		Args:    someIDs,
		RunE: func(c *cobra.Command, ids []string) error {
			ttl, err := timeoutSeconds(timeout)
			if err != nil {
				return err
			}
			if !c.Flags().Changed("timeout") {
				ttl = 0 // the sandbox's original timeout
			}
			return sc.each(c.Context(), ids, func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
				s, err := cn.API.RecoverSandbox(c.Context(), id, client.RecoverSandboxRequest{TimeoutSeconds: ttl, HostIsOff: hostIsOff})
				if err == nil {
					_, _ = fmt.Fprintf(sc.Err, "sandbox %s returned to its recovery point of %s\n", s.ID, timeText(s.RecoveredFrom))
				}
				return s, err
			})
		},
	}
	config.DurationVar(c.Flags(), &timeout, "timeout", 0, "kill or pause the sandbox after this long; 0 means never (default: its original timeout, at least 5m)")
	c.Flags().BoolVar(&hostIsOff, "host-is-off", false, "state, as an operator, that the host of their removed node is powered off")
	return c
}

func (sc sandboxCommands) sandboxCheckpointEvery() *cobra.Command {
	return &cobra.Command{
		Use:               "checkpoint-every ID INTERVAL|off",
		Short:             "Set the interval between a running sandbox's recovery points",
		Example:           "  cloister sandbox checkpoint-every inx8o7vmx4f993ay4qv0 5m",
		Args:              command.Exactly(2, "a sandbox ID and an interval such as 5m, or off"),
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) error {
			return sc.each(c.Context(), args[:1], func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
				return cn.API.UpdateSandbox(c.Context(), id, client.UpdateSandboxRequest{Metadata: map[string]string{keyCheckpointEvery: args[1]}})
			})
		},
	}
}

func (tc templateCommands) templateCheckpointEvery() *cobra.Command {
	return &cobra.Command{
		Use:   "checkpoint-every NAME INTERVAL|off|default",
		Short: "Set the interval between the recovery points of a template's sandboxes",
		Long: "Set the interval between the recovery points of a template's new sandboxes.\n\n" +
			"With default, they use the interval of their project. An interval on a create request takes precedence.",
		Example:           "  cloister template checkpoint-every workspace 5m",
		Args:              command.Exactly(2, "a template and an interval such as 5m, off or default"),
		ValidArgsFunction: tc.Complete(1, TemplateNames),
		RunE: func(c *cobra.Command, args []string) error {
			interval := args[1]
			if interval == defaultPlacement {
				interval = ""
			}
			return tc.updateTemplate(c, args[0], client.UpdateTemplateRequest{CheckpointEvery: &interval})
		},
	}
}

// causeText returns why a sandbox does not execute, with the condition that matters most.
func causeText(s *client.Sandbox) string {
	switch {
	case s.Frozen:
		return s.Cause + " (frozen)"
	case s.Damaged:
		return s.Cause + " (damaged)"
	case s.Interrupted:
		return s.Cause + " (resumes)"
	case s.Recoverable:
		return s.Cause + " (recoverable)"
	}
	return s.Cause
}

// recoveryRows prints a sandbox's recovery point and its last recovery.
func recoveryRows(w io.Writer, s *client.Sandbox) {
	if !s.Loss.At.IsZero() {
		command.Row(w, "processes lost", timeText(s.Loss.At)+": "+s.Loss.Message)
	}
	if s.Interrupted && !s.Damaged {
		command.Row(w, "resumes", "automatically, once a node can run it and no restore is unfinished")
	}
	if !s.RecoveryPointAt.IsZero() {
		command.Row(w, "recovery point", timeText(s.RecoveryPointAt))
	}
	if !s.RecoveredAt.IsZero() {
		command.Row(w, "recovered", timeText(s.RecoveredAt)+", to its state of "+s.RecoveredFrom.Local().Format(time.DateTime))
	}
}

func timeText(t time.Time) string {
	return t.Local().Format(time.DateTime) + " (" + command.Ago(t) + ")"
}
