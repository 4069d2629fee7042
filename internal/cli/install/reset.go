package install

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (ic commands) resetCommand() *cobra.Command {
	var f installFlags
	c := &cobra.Command{
		Use:   "reset [-i hosts.ini]",
		Short: "Uninstall Cloister from this host or an inventory's hosts",
		Long: "Remove a host from its cluster, delete the sandboxes, data, service, settings and binary that\n" +
			"`cloister install` or `cloister restore` set up, and verify that nothing remains.\n\n" +
			"As with `cloister leave`, a node with sandboxes or a server that other hosts depend on is not reset,\n" +
			"unless you pass --force. With an inventory, the servers are reset last.",
		Example: "  sudo cloister reset\n  cloister reset -i hosts.ini --yes",
		Args:    command.Exactly(0, "no arguments"),
	}
	f.register(c)
	c.Flags().BoolVarP(&f.yes, "yes", "y", false, command.RequiredYes)
	c.Flags().BoolVar(&f.force, "force", false, "reset even if a node has sandboxes, or other hosts depend on the server")
	c.RunE = func(c *cobra.Command, _ []string) error { return ic.reset(c, &f) }
	return c
}

func (ic commands) reset(c *cobra.Command, f *installFlags) error {
	if f.file == "" {
		f.mode = modeAllInOne
		if f.settings == "" {
			f.dataDir = ic.Target.DataDir
		}
	}
	in, err := ic.installer(f, false)
	if err != nil {
		return err
	}
	defer in.Close(c.Context())
	if !f.yes {
		if err := ic.MustConfirm(c.Context(), "Kill every sandbox on the selected hosts, and uninstall Cloister with its templates, keys and history?"); err != nil {
			return err
		}
	}
	failed := in.Remove(c.Context(), f.force)
	if err := c.Context().Err(); err != nil {
		return err
	}
	left := in.Left()
	if err := ic.Print(map[string]any{"failed": failed, "left": left}, func(w io.Writer) { resetRows(w, failed, left) }); err != nil {
		return err
	}
	if len(failed) > 0 {
		return &command.StateError{Err: errors.New("the reset is incomplete")}
	}
	if len(left) > 0 {
		_, _ = fmt.Fprintln(ic.Err, "the host is out of the cluster, and its data is deleted")
		return nil
	}
	_, _ = fmt.Fprintln(ic.Err, "nothing of Cloister is left there")
	return nil
}

// resetRows prints the errors and the remaining files for each host.
func resetRows(w io.Writer, failed map[string]string, left map[string][]string) {
	for _, name := range slices.Sorted(maps.Keys(failed)) {
		command.Row(w, name, failed[name])
	}
	for _, name := range slices.Sorted(maps.Keys(left)) {
		command.Row(w, name, "not deleted, because Cloister did not write it: "+strings.Join(left[name], ", "))
	}
}
