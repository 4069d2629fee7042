package command

import (
	"strings"

	"github.com/spf13/cobra"
)

// LateFlags parses the flags between the first argument and the command line that follows it, and returns the arguments without them. It is for commands
// whose flags are not interspersed.
func LateFlags(c *cobra.Command, args []string) ([]string, error) {
	if len(args) < 2 || args[1] == "--" || !strings.HasPrefix(args[1], "-") {
		return args, nil
	}
	if err := c.Flags().Parse(args[1:]); err != nil {
		return nil, &UsageError{Err: err}
	}
	args = append([]string{args[0]}, c.Flags().Args()...)
	return args, c.ValidateArgs(args)
}
