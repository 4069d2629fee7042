package cli

import (
	"io"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/mod/module"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// release is the version of this source tree. A release commit has the tag v<release>.
const release = "0.7.0"

// commit is set at link time by `make`, with the suffix -dirty for a modified tree. Other builds use Go's build info.
var commit string //nolint:gochecknoglobals // the linker can only set variables

// version identifies this build in the cluster, such as 0.7.0+1a2b3c4d5e6f.
var version = fullVersion()

func fullVersion() string {
	c := thisCommit()
	if c == "" || c == "v"+release {
		return release
	}
	return release + "+" + c
}

// thisCommit returns the commit hash of the build, or its tag if it came from a module proxy, which reports no hash for a tag. It returns
// "" if neither is known.
func thisCommit() string {
	if commit != "" {
		return commit
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	return builtFrom(info)
}

// hashLength is the length of an abbreviated commit hash, as Go and `make` use it.
const hashLength = 12

func builtFrom(info *debug.BuildInfo) string {
	var revision, changed string
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision":
			revision = s.Value[:min(len(s.Value), hashLength)]
		case s.Key == "vcs.modified" && s.Value == "true":
			changed = "-dirty"
		}
	}
	if revision != "" {
		return revision + changed
	}
	if hash, err := module.PseudoVersionRev(info.Main.Version); err == nil {
		return hash
	}
	if info.Main.Version == "(devel)" {
		return ""
	}
	return info.Main.Version
}

func versionCommand(a *command.App) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version and commit",
		Long: "Print the version and commit, and the parts that this build lacks.\n\n" +
			"Packages and releases have all parts. `make up` omits the sentry for checkpoints of 0.1 to 0.3 unless\n" +
			"the host needs it, and `go install` omits all of them.",
		Example: "  cloister version",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(*cobra.Command, []string) error {
			v := map[string]string{"version": release, "commit": thisCommit(), "go": runtime.Version(), "platform": runtime.GOOS + "/" + runtime.GOARCH}
			row := []string{"cloister " + release, "commit " + command.OrDash(v["commit"]), v["platform"], v["go"]}
			if missing := missingParts(); len(missing) > 0 {
				v["lacks"] = strings.Join(missing, ", ")
				row = append(row, "lacks: "+v["lacks"])
			}
			return a.Print(v, func(w io.Writer) { command.Row(w, row...) })
		},
	}
}
