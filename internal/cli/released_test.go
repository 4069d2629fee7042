package cli

import (
	"io"
	"regexp"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/releasetest"
)

// TestReleasedNamesRemain covers commands, aliases, flags, their variables, and the fields of JSON output. Hidden ones count too.
func TestReleasedNamesRemain(t *testing.T) {
	names := releasetest.JSONFields(t, ".")
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		for _, name := range flagNames(c) {
			names = append(names, c.CommandPath()+" "+name)
		}
		for _, sub := range c.Commands() {
			for _, name := range append([]string{sub.Name()}, sub.Aliases...) {
				names = append(names, c.CommandPath()+" "+name)
			}
			walk(sub)
		}
	}
	walk(root(&command.App{Out: io.Discard, Err: io.Discard}))
	releasetest.Check(t, names)
}

var variableName = regexp.MustCompile(`\b(CLOISTER|E2B)_[A-Z0-9_]+`)

// flagNames returns a command's flags and their variables. If it has all settings, one name stands for them: package config lists those.
func flagNames(c *cobra.Command) (names []string) {
	settings, hasAll := pflag.NewFlagSet("", pflag.ContinueOnError), true
	config.Flags(settings)
	settings.VisitAll(func(f *pflag.Flag) { hasAll = hasAll && c.Flag(f.Name) != nil })
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if hasAll && settings.Lookup(f.Name) != nil {
			names = append(names, "SETTINGS")
			return
		}
		names = append(append(names, "--"+f.Name), variableName.FindAllString(f.Usage, -1)...)
		if f.Shorthand != "" {
			names = append(names, "--"+f.Name+" -"+f.Shorthand)
		}
	})
	return names
}
