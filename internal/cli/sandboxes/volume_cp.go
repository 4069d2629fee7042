package sandboxes

import (
	"fmt"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/guestcmd"
)

// volumePath matches NAME:PATH. An argument with a slash before the colon is a local path.
var volumePath = regexp.MustCompile(`(?s)^([A-Za-z0-9_][A-Za-z0-9_-]*):(.*)$`)

func (vc volumeCommands) volumeCopy() *cobra.Command {
	return &cobra.Command{
		Use:   "cp SOURCE TARGET",
		Short: "Copy files and directories into or out of a volume",
		Long: "Copy files and directories into or out of a volume.\n\n" +
			"The volume must be shared, or not mounted by any sandbox. Write one side as NAME:PATH. Use - for\n" +
			"standard input or output when copying a single file.\n\n" +
			"As with cp -r, a source is copied into a target that is a directory, and a source with a trailing /.\n" +
			"copies only its contents. Links and modification times are preserved, but a source that is itself a\n" +
			"link is followed. If a directory has devices, FIFOs or sockets, the command copies the rest and fails.\n\n" +
			"Files that all users can read become writable by every user in a sandbox. Others retain their\n" +
			"permissions. A download is never writable by all users.",
		Example: "  cloister volume cp ./data/. training:/\n  cloister volume cp training:/out.csv .",
		Args:    command.Exactly(2, "a source and a target"),
		RunE: func(c *cobra.Command, args []string) error {
			from, to := volumePath.FindStringSubmatch(args[0]), volumePath.FindStringSubmatch(args[1])
			if (from == nil) == (to == nil) {
				return &command.UsageError{Err: fmt.Errorf("volume cp %q %q: exactly one side must be NAME:PATH", args[0], args[1])}
			}
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			files, err := cn.Volume(c.Context(), append(from, to...)[1]) // the one that matched
			if err != nil {
				return err
			}
			cp := &guestcmd.Copier{Guest: files, In: vc.In, Out: vc.Out, Shared: true, NoHardLinks: files.HostPath != ""}
			if to != nil {
				return cp.CopyIn(c.Context(), args[0], "/"+to[2])
			}
			return cp.CopyOut(c.Context(), "/"+from[2], args[1])
		},
	}
}
