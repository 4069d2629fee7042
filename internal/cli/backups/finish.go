package backups

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (bc commands) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "status",
		Short:   "Show how the restored server differs from its nodes",
		Example: "  sudo cloister restore status",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := bc.Target.Connect()
			if err != nil {
				return err
			}
			r, err := cn.API.GetRestore(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return bc.Print(r, func(w io.Writer) {
				command.Row(w, restoreState(&r))
				differenceRows(w, r.Differences)
			})
		},
	}
}

func restoreState(r *client.Restore) string {
	switch {
	case !r.Pending:
		return "No restore is pending."
	case r.BackupCreatedAt.IsZero():
		return "A restore is pending."
	}
	return "A restore is pending. The backup was created " + command.Ago(r.BackupCreatedAt) + "."
}

func differenceRows(w io.Writer, all []client.RestoreDifference) {
	if len(all) == 0 {
		command.Row(w, "The server's records match the nodes.")
		return
	}
	command.Row(w, "KIND", "ID", "NODE", "ADVICE")
	for _, d := range all {
		command.Row(w, d.Kind, d.ID, command.OrDash(d.Node), d.Advice)
	}
}

func (bc commands) adoptCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "adopt ID [NAME]",
		Short: "Keep a volume, snapshot or paused sandbox that is newer than the backup",
		Long: "Create the record of a volume or snapshot that only a node has, or recover the paused sandbox of a\n" +
			"replica. `cloister restore status` lists the IDs.\n\n" +
			"A volume gets its former name and project, and a snapshot its former project. NAME and --project\n" +
			"override them. A snapshot needs a NAME.",
		Example: "  sudo cloister restore adopt vol_k3v9x2m8q1w7e5r4t6y0\n" +
			"  sudo cloister restore adopt 194548eb-58a1-4e0c-8f39-1c1de6f0b7aa trained --project research",
		Args: func(c *cobra.Command, args []string) error {
			return command.Exactly(min(max(len(args), 1), 2), "an ID and an optional name")(c, args)
		},
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := bc.Target.Connect()
			if err != nil {
				return err
			}
			req := client.AdoptRequest{ID: args[0], Name: strings.Join(args[1:], "")}
			if bc.Target.Flagged("project") { // a default from the environment must not override the stored project
				req.Project = bc.Target.Project
			}
			if err := cn.API.Adopt(c.Context(), req); err != nil {
				return cn.Check(err)
			}
			return bc.Print(req, func(w io.Writer) { command.Row(w, "adopted "+req.ID) })
		},
	}
}

func (bc commands) finishCommand() *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use:   "finish",
		Short: "End a restore and resume cleanup",
		Long: "End a restore. The server then deletes snapshots, replicas and evicted images without a record, and recovers the\n" +
			"paused sandboxes of lost nodes. The command asks first if that can delete data.",
		Example: "  sudo cloister restore finish",
		Args:    command.Exactly(0, "no arguments"),
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, command.RequiredYes)
	c.RunE = func(c *cobra.Command, _ []string) error {
		cn, err := bc.Target.Connect()
		if err != nil {
			return err
		}
		r, err := cn.API.GetRestore(c.Context())
		if err != nil {
			return cn.Check(err)
		}
		if !r.Pending {
			_, _ = fmt.Fprintln(bc.Err, restoreState(&r))
			return nil
		}
		if err := bc.Print(r, func(w io.Writer) { differenceRows(w, r.Differences) }); err != nil {
			return err
		}
		atRisk := slices.ContainsFunc(r.Differences, func(d client.RestoreDifference) bool { return d.AtRisk })
		if atRisk && !yes {
			if err := bc.MustConfirm(c.Context(), "Enforce the backup's workshop deadlines and ceilings, and delete the snapshots, replicas and images without a record, also on nodes that reconnect later?"); err != nil {
				return err
			}
		}
		if err := cn.API.FinishRestore(c.Context(), client.FinishRestoreRequest{Force: atRisk}); err != nil {
			return cn.Check(err)
		}
		_, _ = fmt.Fprintln(bc.Err, "The restore is finished. "+revokeAgain)
		return nil
	}
	return c
}

// revokeAgain names the changes that a restore reverts and that no node can report.
const revokeAgain = "Keys, users, hosts and tokens that were revoked, removed or rotated after the backup are valid again: revoke them again."
