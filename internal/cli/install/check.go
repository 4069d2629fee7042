package install

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

// Check is the --inventory mode of `cloister doctor`.
type Check struct {
	commands commands
	flags    installFlags
}

// NewCheck adds the flags of that mode to c.
func NewCheck(a *command.App, c *cobra.Command) *Check {
	k := &Check{commands: commands{a}}
	c.Flags().StringVarP(&k.flags.file, "inventory", "i", "", "check the hosts in this inventory `file` instead, as `cloister install` does")
	config.ListVar(c.Flags(), &k.flags.ignore, "ignore", "", "with --inventory: ignore failures of this `check` (repeatable)")
	k.flags.registerLimit(c)
	return k
}

// Requested reports whether --inventory was set.
func (k *Check) Requested() bool { return k.flags.file != "" }

// Run runs all checks on each host of an inventory, without changing anything.
func (k *Check) Run(c *cobra.Command) error {
	if given := c.Flags().Lookup("config"); given != nil {
		k.flags.settings = given.Value.String()
	}
	in, err := k.commands.installer(&k.flags, true)
	if err != nil {
		return err
	}
	defer in.Close(c.Context())
	p, err := in.Plan(c.Context())
	if err != nil {
		return err
	}
	if err := k.commands.Print(p, func(w io.Writer) {
		for _, m := range p.Hosts {
			if m.Refused != "" {
				command.Row(w, m.Host, "refused", "", m.Refused)
			}
			for _, found := range m.Findings {
				command.Row(w, m.Host, string(found.Level), found.Check, found.Detail)
				if found.Remedy != "" {
					command.Row(w, "", "", "", "-> "+found.Remedy)
				}
			}
		}
	}); err != nil {
		return err
	}
	return refusedError(&p)
}
