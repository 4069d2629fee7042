package config_test

import (
	"testing"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/releasetest"
)

// TestReleasedNamesRemain covers the settings. A setting's name determines its flag, its variable and its YAML key.
func TestReleasedNamesRemain(t *testing.T) {
	var names []string
	flags := pflag.NewFlagSet("test", pflag.ContinueOnError)
	config.Flags(flags)
	flags.VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	releasetest.Check(t, names)
}
