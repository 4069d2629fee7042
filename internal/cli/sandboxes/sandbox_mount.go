package sandboxes

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (sc sandboxCommands) sandboxMount() *cobra.Command {
	return &cobra.Command{
		Use:   "mount ID VOLUME:PATH",
		Short: "Mount a volume in a running sandbox",
		Long: "Mount a volume in a running sandbox, and print all its mounts.\n\n" +
			"VOLUME/DIR mounts a subpath, and the suffix :ro makes the mount read-only.",
		Example: "  cloister sandbox mount inx8o7vmx4f993ay4qv0 data:/data\n" +
			"  cloister sandbox mount inx8o7vmx4f993ay4qv0 models/small:/model:ro",
		Args:              command.Exactly(2, "a sandbox ID and a mount such as data:/data"),
		ValidArgsFunction: sc.Complete(1, runningOrPausedNames),
		RunE: func(c *cobra.Command, args []string) error {
			mounts, err := parseMounts(args[1:])
			if err != nil {
				return err
			}
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.MountVolume(c.Context(), args[0], mounts[0])
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return sc.printMounts(&s)
		},
	}
}

func (sc sandboxCommands) sandboxUnmount() *cobra.Command {
	return &cobra.Command{
		Use:     "unmount ID PATH",
		Aliases: []string{"umount"},
		Short:   "Remove a mount from a running sandbox",
		Long: "Remove a mount from a running sandbox, and print its remaining mounts.\n\n" +
			"The volume and its files remain. The command fails while a process has a file or its working\n" +
			"directory in the mount.",
		Example:           "  cloister sandbox unmount inx8o7vmx4f993ay4qv0 /data",
		Args:              command.Exactly(2, "a sandbox ID and a path such as /data"),
		ValidArgsFunction: sc.Complete(1, runningOrPausedNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			s, err := cn.API.UnmountVolume(c.Context(), args[0], args[1])
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return sc.printMounts(&s)
		},
	}
}

func (sc sandboxCommands) printMounts(s *client.Sandbox) error {
	return sc.Print(s, func(w io.Writer) {
		for _, v := range s.Volumes {
			command.Row(w, mountText(v))
		}
	})
}
