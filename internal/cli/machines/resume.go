package machines

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/config"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/datadir"
	"github.com/cloister-dev/cloister/internal/enroll"
	"github.com/cloister-dev/cloister/internal/launch"
)

// lastStart is how the daemon of a data directory was started last. It is kept there, for root alone: settings may be secrets.
type lastStart struct {
	Command  string   `json:"command"`
	Settings []string `json:"settings"`
	// Dir is where it was called, which relative paths begin at.
	Dir string `json:"dir"`
}

// rememberStart has `cloister resume` start the daemon as it is started now. The daemon holds the data directory.
func rememberStart(c *cobra.Command, cfg *config.Config, r daemon.Roles) error {
	last := lastStart{Command: startsRoles(r), Settings: slices.DeleteFunc(settingArgs(c), func(arg string) bool { return strings.HasPrefix(arg, "--output=") })}
	if launch.WasLaunched(cfg.DataDir) {
		last.Command = "launch"
	}
	var err error
	if last.Dir, err = os.Getwd(); err != nil {
		last.Dir = "/"
	}
	text, err := json.Marshal(last)
	if err == nil {
		err = os.WriteFile(filepath.Join(cfg.DataDir, daemon.LastStart), append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("remember how this daemon was started: %w", err)
	}
	return nil
}

// startsRoles is the command that runs the roles.
func startsRoles(r daemon.Roles) string {
	switch {
	case r.Server && r.Node:
		return "up"
	case r.Server:
		return "server"
	case r.Node:
		return "node"
	}
	return "proxy"
}

func (mc machineCommands) resumeCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "resume", Short: "Start again what was stopped on this machine, with the settings that it had", Args: command.Exactly(0, "no arguments"),
		Long: "Start in the background what this machine is, as after `cloister down` or a reboot, with the settings that its last start was given as\n" +
			"flags. A machine that waited for others after `cloister launch` goes on waiting.",
	}
	config.Flags(c.Flags())
	c.Flags().VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Hidden || !slices.Contains([]string{"data-dir", "config", "help"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, err := config.Load(c.Flags(), mc.Environ)
		if err != nil {
			return &command.UsageError{Err: err}
		}
		if os.Geteuid() != 0 {
			return errors.New("`cloister resume` makes network namespaces and cgroups: run it as root (sudo cloister resume)")
		}
		if h, runs := datadir.HolderOf(cfg.DataDir); runs {
			_, _ = fmt.Fprintf(mc.Err, "process %d runs already on %s\n", h.PID, cfg.DataDir)
			return nil
		}
		last, err := readLastStart(cfg.DataDir)
		if err != nil {
			return err
		}
		if err := os.Chdir(last.Dir); err != nil {
			return fmt.Errorf("go where the daemon was started last: %w", err)
		}
		args := slices.Concat([]string{last.Command}, last.Settings, settingArgs(c), []string{"--data-dir=" + cfg.DataDir, "--" + eventsFlag})
		return mc.startDetached(c.Context(), cfg, args)
	}
	return c
}

// readLastStart returns how the daemon is started again: without flags where an earlier version started it last.
func readLastStart(dataDir string) (lastStart, error) {
	last := lastStart{Command: "run", Dir: "/"}
	path := filepath.Join(dataDir, daemon.LastStart)
	text, err := os.ReadFile(path) //nolint:gosec // the user names the directory
	if errors.Is(err, os.ErrNotExist) {
		is, err := enroll.StandingOf(dataDir)
		switch {
		case err != nil || is.Role != "":
		case launch.WasLaunched(dataDir): // and was refused: it would found a cluster of its own otherwise
			last.Command = "launch"
		default:
			err = &command.StateError{Err: fmt.Errorf("nothing was started on %s yet: `cloister up`, `cloister launch` or `cloister join` does that", dataDir)}
		}
		return last, err
	}
	if err == nil {
		err = json.Unmarshal(text, &last)
	}
	if err != nil {
		return last, fmt.Errorf("read %s: %w", path, err)
	}
	return last, nil
}
