package sandboxes

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// lastCopy formats the age of a volume's last backup, and the error that prevents a newer one.
func lastCopy(v *client.Volume) string {
	text := "-"
	if !v.CopiedAt.IsZero() {
		text = command.Ago(v.CopiedAt)
	}
	if v.CopyError != "" {
		text += " (" + clientconn.Printable(v.CopyError) + ")"
	}
	return text
}

// warnOfMissingNodes names the volumes whose files are on a node that is down or removed. It is silent if the caller may not list nodes.
func (vc volumeCommands) warnOfMissingNodes(ctx context.Context, cn *clientconn.Conn, all ...client.Volume) {
	api := cn.API.WithAccessCheck() // implicit requests; a denial must not be audited
	nodes, err := api.ListNodes(ctx)
	if err != nil {
		return
	}
	classes, _ := api.ListStorageClasses(ctx) // without them, no volume counts as local
	for _, v := range all {
		local := slices.ContainsFunc(classes, func(c client.StorageClass) bool {
			return c.Name == v.Class && (&types.Volume{Driver: types.StorageDriver(c.Driver)}).NodeLocal()
		})
		switch at := slices.IndexFunc(nodes, func(n client.Node) bool { return n.ID == v.NodeID }); {
		case !local || v.NodeID == "":
		case at < 0:
			_, _ = fmt.Fprintf(vc.Err, "warning: volume %s: its files are on node %s, which was removed\n", v.Name, v.NodeID)
		case nodes[at].State == string(types.NodeDown):
			_, _ = fmt.Fprintf(vc.Err, "warning: volume %s: its files are on node %s, which is down\n", v.Name, nodes[at].Name)
		}
	}
}

func (vc volumeCommands) volumeRecover() *cobra.Command {
	return &cobra.Command{
		Use:   "recover VOLUME",
		Short: "Recover a volume from its last backup after its node is lost",
		Long: "Recover a volume from its last backup after its node is lost.\n\n" +
			"This works for storage classes with the bucket driver. `volume show` reports the backup's age as\n" +
			"\"last copy\".\n\n" +
			"When the lost node comes back, it kills the sandboxes that had the volume mounted. Data written\n" +
			"after the backup stays on that node, as kept-ID next to its volumes.",
		Example:           "  cloister volume recover data",
		Args:              command.Exactly(1, "one volume"),
		ValidArgsFunction: vc.Complete(1, volumeNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			v, err := cn.API.RecoverVolume(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(v, func(w io.Writer) { command.Row(w, v.Name, "as it was "+lastCopy(&v)) })
		},
	}
}
