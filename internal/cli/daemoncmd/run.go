package daemoncmd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

func (dc commands) runCommand() *cobra.Command {
	var f startFlags
	c := dc.starts(&cobra.Command{
		Use:   "run",
		Short: "Run this host's role, as the systemd unit does",
		Long: "Run this host's role, as the systemd unit does.\n\n" +
			"A host that joined a cluster runs its node or proxy. Any other host runs what `cloister up` runs, or\n" +
			"only a server if server-only is set. The daemon notifies systemd when it is ready.\n\n" +
			"Settings come from " + config.MainFile + ", " + config.VariablesFile + " and the last background start.",
		Example: "  sudo cloister run\n" +
			"  sudo systemctl enable --now cloister   # the unit runs this command",
		Args: command.Exactly(0, "no arguments"),
	}, &f, daemon.RolesOf)
	c.RunE = func(c *cobra.Command, _ []string) error { return dc.run(c, &f) }
	return c
}

func (dc commands) run(c *cobra.Command, f *startFlags) error {
	systemd.AbortOnCrash(dc.Environ)
	at := config.Host{}.Locate(c.Flags(), dc.Environ)
	if at.Unit == "" {
		dc.Environ = withSettingsFile(dc.Environ, config.MainFile)
	}
	how := forStart(f.detach)
	if !f.detach && f.events == 0 {
		if err := dc.takeOver(c.Context(), at.DataDir); err != nil {
			return err
		}
		if err := checkDataExists(at); err != nil {
			return err
		}
		dc.resumeUpgrade(at.DataDir) // the new version may reject the settings
		how = forService
	}
	s, err := dc.load(c.Flags(), nil, how)
	if err != nil {
		return err
	}
	s.keepLast = !f.detach && f.events == 0 && s.last.Background
	if f.detach || !discovery.WasLaunched(s.DataDir) {
		return dc.start(c, f, s, s.lastRoles)
	}
	if discovery.WasRefused(s.DataDir) {
		return &command.UsageError{Err: errors.New(discovery.WhyStopped(s.DataDir))} // systemd does not retry this exit code
	}
	if f.replace {
		if _, err := stop(c.Context(), s, daemon.StopTimeout(s.Config)); err != nil {
			return err
		}
	}
	s.start.Command = "launch"
	return dc.launchForeground(c, s, &discovery.Options{Version: dc.Version, LogTo: dc.Err}, f.events)
}

// checkDataExists prevents the unit and `resume` from creating a new cluster on a host whose data is missing. systemd retries the start.
func checkDataExists(at config.Location) error {
	last, err := os.ReadFile(config.LastRunFile)
	if err != nil || at.Unit != config.MainUnit || discovery.WasLaunched(at.DataDir) {
		return nil //nolint:nilerr // the unit has not run yet
	}
	if is, err := join.ReadState(at.DataDir); err != nil || is.Role != "" {
		return err
	}
	return &command.StateError{Err: fmt.Errorf("%s has no data, but this host last ran on %s: mount its disk, correct data-dir or restore a backup; "+
		"`cloister up --detach` creates a new cluster instead", at.DataDir, strings.TrimSpace(string(last)))}
}

// recordRun stores the data directory of the main unit outside that directory.
func (s *settings) recordRun() error {
	if s.at.Unit != config.MainUnit || s.unit() != "" || os.Geteuid() != 0 { // only inside the unit
		return nil
	}
	return errors.Join(os.MkdirAll(filepath.Dir(config.LastRunFile), 0o755), durable.Write(config.LastRunFile, []byte(s.DataDir+"\n"), 0o600)) //nolint:gosec // like /etc
}

// forService adds the unit's own flags and variables to those of the last background start.
func forService(last, given config.Start) config.Start {
	if !last.Background {
		return given
	}
	return last.Merge(given)
}

// lastCommand returns the command that runs the host's role.
func (s *settings) lastCommand() string {
	if s.last.Background && s.last.Command == "server" {
		return "server"
	}
	return "run"
}

// lastRoles returns the roles that lastCommand runs.
func (s *settings) lastRoles(cfg *config.Config) (daemon.Roles, error) {
	r, err := daemon.RolesOf(cfg)
	r.Node = r.Node && (!r.Server || s.lastCommand() != "server")
	return r, err
}

// saveStart stores the start for later commands. The daemon holds the data directory.
func (s *settings) saveStart() error {
	_ = s.recordRun() // /etc may be read-only, which only disables checkDataExists
	if s.keepLast {
		return nil
	}
	start := s.start
	if discovery.WasLaunched(s.DataDir) {
		start.Command = "launch"
	}
	return start.Write(s.DataDir)
}

// withSettingsFile sets CLOISTER_CONFIG to file, if the file exists and the variable is unset.
func withSettingsFile(environ []string, file string) []string {
	const name = "CLOISTER_CONFIG="
	if slices.ContainsFunc(environ, func(kv string) bool { return strings.HasPrefix(kv, name) && kv != name }) {
		return environ
	}
	if _, err := os.Stat(file); err != nil {
		return environ
	}
	return append(slices.Clip(environ), name+file)
}
