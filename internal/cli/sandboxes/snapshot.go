package sandboxes

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (tc templateCommands) snapshotCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "snapshot",
		Aliases: []string{"snap"},
		Short:   "Manage sandbox snapshots",
		Long:    "Manage sandbox snapshots. To create one, use `cloister sandbox snapshot`.",
		Example: "  cloister snapshot ls\n" +
			"  cloister snapshot rm before-upgrade",
	}, tc.snapshotList(), tc.snapshotShow(), tc.snapshotRemove())
}

// listSnapshots returns all snapshots that match the filter.
func listSnapshots(ctx context.Context, cn *clientconn.Conn, filter client.ListSnapshotsOptions) ([]client.Snapshot, error) {
	filter.Limit = 1000
	all := []client.Snapshot{}
	for s, err := range cn.API.AllSnapshots(ctx, filter) {
		if err != nil {
			return nil, cn.Check(err)
		}
		all = append(all, s)
	}
	return all, nil
}

func (tc templateCommands) snapshotList() *cobra.Command {
	var filter client.ListSnapshotsOptions
	c := &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List snapshots, newest first",
		Example: "  cloister snapshot ls\n" +
			"  cloister snapshot ls --sandbox inx8o7vmx4f993ay4qv0",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := listSnapshots(c.Context(), cn, filter)
			if err != nil {
				return err
			}
			return tc.Print(all, func(w io.Writer) {
				expires := slices.ContainsFunc(all, func(s client.Snapshot) bool { return !s.DeleteAt.IsZero() })
				command.Row(w, withExpires(expires, "EXPIRES", "ID", "NAMES", "SANDBOX", "KEPT", "SIZE", "CPU", "MEMORY", "CREATED")...)
				for _, s := range all {
					command.Row(w, withExpires(expires, command.In(s.DeleteAt), s.ID, command.OrDash(strings.Join(s.Names, ",")), command.OrDash(s.SandboxID), s.Kind, command.Size(s.Bytes),
						command.CPUs(s.Resources.MilliCPU), command.Size(s.Resources.MemoryBytes), command.Ago(s.CreatedAt))...)
				}
			})
		},
	}
	c.Flags().StringVar(&filter.SandboxID, "sandbox", "", "filter by sandbox `ID`")
	c.Flags().StringVar(&filter.Name, "name", "", "filter by `name`")
	_ = c.RegisterFlagCompletionFunc("sandbox", tc.Complete(0, sandboxNames)) // the flag is defined above
	return c
}

func (tc templateCommands) snapshotShow() *cobra.Command {
	return &cobra.Command{
		Use:               "show ID",
		Short:             "Show a snapshot",
		Example:           "  cloister snapshot show before-upgrade",
		Args:              command.Exactly(1, "one snapshot ID or name"),
		ValidArgsFunction: tc.Complete(1, snapshotNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := tc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := listSnapshots(c.Context(), cn, client.ListSnapshotsOptions{})
			if err != nil {
				return err
			}
			i := slices.IndexFunc(all, func(s client.Snapshot) bool { return matchesRef(s, args[0]) })
			if i < 0 {
				return &client.APIError{StatusCode: 404, Message: fmt.Sprintf("snapshot %q does not exist; `cloister snapshot ls` lists them", args[0])}
			}
			return tc.Print(all[i], func(w io.Writer) { snapshotDetail(w, all[i]) })
		},
	}
}

// matchesRef reports whether ref is an ID or name of the snapshot. A name without a tag means name:default.
func matchesRef(s client.Snapshot, ref string) bool {
	return slices.ContainsFunc(append([]string{s.ID, s.TemplateID}, s.Names...), func(name string) bool {
		return name == ref || name == ref+":default"
	})
}

func snapshotDetail(w io.Writer, s client.Snapshot) {
	command.Row(w, "id", s.ID)
	command.Row(w, "names", command.OrDash(strings.Join(s.Names, ", ")))
	command.Row(w, "sandbox", command.OrDash(s.SandboxID))
	command.Row(w, "kind", s.Kind)
	command.Row(w, "size", command.Size(s.Bytes))
	command.Row(w, "cpus", command.CPUs(s.Resources.MilliCPU))
	command.Row(w, "memory", command.Size(s.Resources.MemoryBytes))
	command.Row(w, "disk", command.Size(s.Resources.DiskBytes))
	command.GPURow(w, s.Resources)
	command.Row(w, "created", s.CreatedAt.Local().Format(time.DateTime)+" ("+command.Ago(s.CreatedAt)+")")
	expiresRow(w, s.DeleteAt)
}

func (tc templateCommands) snapshotRemove() *cobra.Command {
	return &cobra.Command{
		Use:   "rm ID...",
		Short: "Delete snapshots",
		Long: "Delete snapshots and print their IDs.\n\n" +
			"A snapshot's data stays on disk while a running or paused sandbox depends on it.",
		Example:           "  cloister snapshot rm before-upgrade",
		Args:              command.OneOrMore("snapshot IDs or names"),
		ValidArgsFunction: tc.Complete(0, snapshotNames),
		RunE: func(c *cobra.Command, ids []string) error {
			return tc.Each(c.Context(), ids, func(cn *clientconn.Conn, id string) error { return cn.API.DeleteSnapshot(c.Context(), id) })
		},
	}
}

func snapshotNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	return snapshotsOf(ctx, cn, client.ListSnapshotsOptions{})
}

func snapshotsOf(ctx context.Context, cn *clientconn.Conn, filter client.ListSnapshotsOptions) ([]string, error) {
	all, err := listSnapshots(ctx, cn, filter)
	out := make([]string, 0, len(all))
	for _, s := range all {
		out = append(out, s.ID+"\t"+clientconn.Printable(fmt.Sprintf("%s of %s, %s", s.Kind, command.OrDash(s.SandboxID), command.Ago(s.CreatedAt))))
	}
	return out, err
}
