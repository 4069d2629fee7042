package sandboxes

import (
	"context"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc volumeCommands) volumeCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:     "volume",
		Aliases: []string{"vol"},
		Short:   "Manage persistent volumes",
		Long: "Manage persistent volumes.\n\n" +
			"A volume stores files that outlive sandboxes. Unless it is shared, only one sandbox can write to it\n" +
			"at a time.",
		Example: "  cloister volume create data\n  cloister sandbox create --volume data:/data",
	}, vc.volumeCreate(), vc.volumeList(), vc.volumeShow(), vc.volumeCopy(), vc.volumeSnapshot(), vc.volumeClone(), vc.volumeResize(), vc.volumeMove(), vc.volumeRecover(), vc.volumeRotateToken(), vc.volumeRemove(), vc.volumeServe())
}

func (vc volumeCommands) volumeCreate() *cobra.Command {
	req, limit := client.CreateVolumeRequest{}, ""
	c := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a volume",
		Example: "  cloister volume create data\n" +
			"  cloister volume create datasets --size 10GiB --shared\n" +
			"  cloister volume create models --host-path /srv/models --read-only",
		Args: command.Exactly(1, "a name such as training-data"),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			req.Name = args[0]
			if req.SizeBytes, err = volumeSize(limit); err != nil {
				return err
			}
			v, err := cn.API.CreateVolume(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(v, func(w io.Writer) { command.Row(w, v.Name) })
		},
	}
	c.Flags().StringVar(&req.Class, "class", "", "storage `class` (default: the cluster's default class)")
	_ = c.RegisterFlagCompletionFunc("class", vc.Complete(0, classNames)) // the flag is defined above
	c.Flags().StringVar(&limit, "size", "", "size limit, such as 10GiB, reserved on disk immediately (default: no limit)")
	c.Flags().BoolVar(&req.Shared, "shared", false, "allow several sandboxes to write concurrently (slower)")
	c.Flags().StringVar(&req.HostPath, "host-path", "", "use this existing `directory` of the hosts, within their setting host-paths (administrators only)")
	c.Flags().StringVar(&req.Node, "node", "", "with --host-path: the only `node` that has the files (default: every node with that directory)")
	c.Flags().BoolVar(&req.ReadOnly, "read-only", false, "with --host-path: allow no changes")
	c.Flags().StringVar(&req.Owner, "owner", "", "with --host-path: the `UID:GID` that the files have in sandboxes (default: each sandbox's user)")
	return c
}

// volumeSize parses a volume size. Empty text is 0.
func volumeSize(text string) (int64, error) {
	n, err := command.ParseSize("size", text)
	if err == nil && n == 0 && text != "" {
		err = &command.UsageError{Err: fmt.Errorf("size %q: must be at least 16MiB; omit the size for a volume without a limit", text)}
	}
	return n, err
}

func (vc volumeCommands) volumeList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List volumes",
		Example: "  cloister volume ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListVolumes(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(all, func(w io.Writer) {
				vc.warnOfMissingNodes(c.Context(), cn, all...)
				nodes := command.NodesOf(c.Context(), cn)
				command.ProjectRows(w, []string{"NAME", "CLASS", "SIZE", "SHARED", "NODE", "MOUNTED BY", "CREATED", "LAST COPY"}, all, func(v client.Volume) string { return v.Project }, func(v client.Volume) []string {
					return []string{v.Name, v.Class, command.SizeOrDash(v.SizeBytes), strconv.FormatBool(v.Shared), command.OrDash(nodes.Of(v.NodeID)), command.OrDash(strings.Join(v.MountedBy, ",")), command.Ago(v.CreatedAt), lastCopy(&v)}
				})
			})
		},
	}
}

func (vc volumeCommands) volumeShow() *cobra.Command {
	return &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a volume",
		Example:           "  cloister volume show data",
		Args:              command.Exactly(1, "one volume"),
		ValidArgsFunction: vc.Complete(1, volumeNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			v, err := cn.API.GetVolume(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(v, func(w io.Writer) {
				vc.warnOfMissingNodes(c.Context(), cn, v)
				command.Row(w, "name", v.Name)
				command.Row(w, "id", v.ID)
				command.Row(w, "class", v.Class)
				if v.HostPath != "" {
					command.Row(w, "host path", v.HostPath)
					command.Row(w, "read-only", strconv.FormatBool(v.ReadOnly))
					command.Row(w, "owner", command.OrDash(v.Owner))
				}
				command.Row(w, "size", command.SizeOrDash(v.SizeBytes))
				command.Row(w, "snapshot", strconv.FormatBool(v.Snapshot))
				command.Row(w, "shared", strconv.FormatBool(v.Shared))
				command.Row(w, "node", command.OrDash(command.NodesOf(c.Context(), cn).WithID(v.NodeID)))
				command.Row(w, "mounted by", command.OrDash(strings.Join(v.MountedBy, ", ")))
				command.Row(w, "last copy", lastCopy(&v))
				command.Row(w, "created", v.CreatedAt.Local().Format(time.DateTime)+" ("+command.Ago(v.CreatedAt)+")")
			})
		},
	}
}

func (vc volumeCommands) volumeRemove() *cobra.Command {
	return &cobra.Command{
		Use:               "rm NAME...",
		Aliases:           []string{"delete"},
		Short:             "Delete volumes and their files",
		Long:              "Delete volumes and their files. The files of a host directory remain.",
		Example:           "  cloister volume rm data",
		Args:              command.OneOrMore("volumes"),
		ValidArgsFunction: vc.Complete(0, volumeNames),
		RunE: func(c *cobra.Command, names []string) error {
			return vc.Each(c.Context(), names, func(cn *clientconn.Conn, name string) error { return cn.API.DeleteVolume(c.Context(), name) })
		},
	}
}

func (vc volumeCommands) volumeRotateToken() *cobra.Command {
	return &cobra.Command{
		Use:   "rotate-token NAME...",
		Short: "Invalidate all access tokens of volumes",
		Long: "Invalidate all tokens that grant access to the files of the volumes, and print the volumes' names.\n\n" +
			"Clients get a new token by connecting to the volume again. Sandboxes that mount the volumes are not\n" +
			"affected.",
		Example:           "  cloister volume rotate-token data",
		Args:              command.OneOrMore("volumes"),
		ValidArgsFunction: vc.Complete(0, volumeNames),
		RunE: func(c *cobra.Command, names []string) error {
			return vc.Each(c.Context(), names, func(cn *clientconn.Conn, name string) error {
				_, err := cn.API.RotateVolumeToken(c.Context(), name)
				return err
			})
		},
	}
}

// parseMounts parses NAME[/SUBPATH]:PATH[:ro] arguments.
func parseMounts(args []string) ([]client.VolumeMount, error) {
	var out []client.VolumeMount
	for _, arg := range args {
		m, err := types.ParseMount(arg)
		if strings.Contains(arg, ":") && strings.IndexAny(arg, "/.~") == 0 { // Docker's syntax
			err = fmt.Errorf("volume %q: expected NAME:PATH; `cloister volume create NAME --host-path DIR` offers a directory of the host", arg)
		}
		if err != nil {
			return nil, &command.UsageError{Err: err}
		}
		out = append(out, client.VolumeMount{Volume: m.Name, Path: m.Path, ReadOnly: m.ReadOnly, SubPath: m.SubPath})
	}
	return out, nil
}

// mountText formats a mount in the syntax of --volume.
func mountText(v client.VolumeMount) string {
	text := path.Join(v.Volume, v.SubPath) + ":" + v.Path
	if v.ReadOnly {
		text += ":ro"
	}
	return text
}

func volumeNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListVolumes(ctx)
	out := make([]string, 0, len(all))
	for _, v := range all {
		out = append(out, v.Name+"\t"+clientconn.Printable(fmt.Sprintf("%s, created %s", v.Class, command.Ago(v.CreatedAt))))
	}
	return out, err
}
