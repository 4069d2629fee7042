package cli

import "github.com/spf13/pflag"

// resolveFlagAlias maps the released names of renamed flags to their current ones, in every command.
func resolveFlagAlias(_ *pflag.FlagSet, name string) pflag.NormalizedName {
	switch name {
	case "cpu":
		return "cpus"
	case "gpu": // the key in cloister.dev/size
		return "gpus"
	case "places":
		return "seats"
	}
	return pflag.NormalizedName(name)
}
