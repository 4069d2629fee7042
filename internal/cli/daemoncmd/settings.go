package daemoncmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
)

// startVariable passes a config.Start, as JSON, from a command to the daemon that it starts.
const startVariable = "CLOISTER_INTERNAL_START"

// settings are the settings of the daemon that a command refers to, and their origin.
type settings struct {
	*config.Config

	at config.Location
	// last is the stored start, given what this command adds, and start the result.
	last, given, start config.Start
	// keepLast leaves the stored start unchanged.
	keepLast bool
	// inPod marks a daemon of the Helm chart. A server then omits the banner, whose credentials must not reach a pod's log.
	inPod bool
	// predecessor is set if this process replaces a running daemon.
	predecessor *handover.Predecessor
}

func (s *settings) unit() systemd.Unit { return systemd.Unit(s.at.Unit).UnlessOwn() }

// combine returns the start to use, from the stored one and the command's own.
type combine func(last, given config.Start) config.Start

// load reads the host's files and the last start, and adds the command's flags, environment and env file. It changes the working
// directory to that of the start whose settings it uses.
func (dc commands) load(flags *pflag.FlagSet, envFile []string, how combine) (*settings, error) {
	s := &settings{at: config.Host{}.Locate(flags, slices.Concat(envFile, dc.Environ))}
	s.given = s.at.Given(flags, dc.Environ)
	s.given.EnvFile = envFile
	var err error
	if s.last, err = config.ReadStart(s.at.DataDir); err != nil {
		return s, &command.UsageError{Err: err}
	}
	s.start = how(s.last, s.given)
	if text := dc.Getenv(startVariable); text != "" {
		s.start = config.Start{}
		if err := errors.Join(json.Unmarshal([]byte(text), &s.start), os.Unsetenv(startVariable)); err != nil {
			return s, fmt.Errorf("read %s: %w", startVariable, err)
		}
	}
	if len(s.start.Names()) > 0 {
		_ = os.Chdir(s.start.Dir) // if it was deleted, a relative path fails with its own error
	}
	if s.Config, err = s.at.Load(s.start, dc.Environ); err != nil {
		return s, &command.UsageError{Err: err}
	}
	return s, nil
}

// loadOrWarn is load for commands that must work although the stored settings are invalid, such as down.
func (dc commands) loadOrWarn(flags *pflag.FlagSet) (*settings, error) {
	s, stored := dc.load(flags, nil, config.Start.Replace)
	if stored == nil {
		return s, nil
	}
	var err error
	if s.Config, err = s.at.Bare().Load(s.given, dc.Environ); err != nil {
		return nil, &command.UsageError{Err: err}
	}
	_, _ = fmt.Fprintf(dc.Err, "warning: ignoring this host's settings: %v\n", stored)
	return s, nil
}

// forStart returns how a start command combines settings. A foreground start inherits only from a background one, so that a
// setting disappears when it is removed from a supervisor's command line.
func forStart(detach bool) combine {
	return func(last, given config.Start) config.Start {
		if !detach && !last.Background {
			return given
		}
		next := last.Replace(given)
		next.Background = true
		return next
	}
}

// reportInherited prints which stored settings a start uses or drops.
func (dc commands) reportInherited(s *settings) {
	without := func(all, some []string) []string {
		return slices.DeleteFunc(all, func(name string) bool { return slices.Contains(some, name) })
	}
	if kept := without(s.start.Names(), s.given.Names()); len(kept) > 0 {
		_, _ = fmt.Fprintf(dc.Err, "using settings of the last start: %s\n", strings.Join(kept, ", "))
	}
	if dropped := without(s.last.Names(), s.start.Names()); len(dropped) > 0 && s.start.Background {
		_, _ = fmt.Fprintf(dc.Err, "warning: these settings of the last start no longer apply: %s\n", strings.Join(dropped, ", "))
	}
}

// TargetSettings returns the settings of the daemon that --data-dir names, for commands that only display them. It returns the
// defaults if they cannot be read.
func TargetSettings(a *command.App) *config.Config {
	flags := pflag.NewFlagSet("none", pflag.ContinueOnError)
	at := config.Host{}.Locate(flags, append(slices.Clip(a.Environ), "CLOISTER_DATA_DIR="+a.Target.DataDir))
	last, _ := config.ReadStart(at.DataDir) // empty after an error
	cfg, err := at.Load(last.Merge(at.Given(flags, a.Environ)), a.Environ)
	if err != nil {
		return config.Default()
	}
	return cfg
}

// LoadSettings returns the settings that the daemon would start with, given the flags, and where they come from. If the caller may not
// read the host's settings, it warns and ignores them.
func LoadSettings(a *command.App, flags *pflag.FlagSet) (*config.Config, config.Location, error) {
	s, err := commands{a}.load(flags, nil, config.Start.Replace)
	if errors.Is(err, os.ErrPermission) {
		s, err = commands{a}.loadOrWarn(flags)
	}
	if err != nil {
		return nil, config.Location{}, err
	}
	return s.Config, s.at, nil
}

// LoadSettingsOrWarn is like LoadSettings, but also ignores stored settings that are invalid.
func LoadSettingsOrWarn(a *command.App, flags *pflag.FlagSet) (*config.Config, error) {
	s, err := commands{a}.loadOrWarn(flags)
	if err != nil {
		return nil, err
	}
	return s.Config, nil
}
