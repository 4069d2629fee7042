package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// StartFile is the file in a data directory that stores its last Start. It may contain secrets.
const StartFile = "start.json"

// Start records the arguments of a command that started a daemon.
type Start struct {
	// Command is up, server, node, proxy, launch or run.
	Command string `json:"command"`
	// Flags are settings in the form --name=value.
	Flags []string `json:"settings"`
	// Variables and EnvFile are the settings from the environment and from --env-file, in the form NAME=value.
	Variables []string `json:"variables,omitempty"`
	EnvFile   []string `json:"env_file,omitempty"`
	// Dir is the base of relative paths.
	Dir string `json:"dir"`
	// Background is true once a daemon was detached. Until then a shell or a supervisor passes the settings at each start.
	Background bool `json:"background,omitempty"`
}

// ReadStart returns the last start of a data directory. Its Command is empty if there was none, or if the caller may not read it.
func ReadStart(dataDir string) (Start, error) {
	var s Start
	name := filepath.Join(dataDir, StartFile)
	text, err := os.ReadFile(name) //nolint:gosec // the user names the directory
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	if err != nil {
		return Start{}, fmt.Errorf("read the settings of the last start: %w; delete %s to start without them", err, name)
	}
	s.Flags = slices.DeleteFunc(s.Flags, func(flag string) bool {
		removed := nameOf(flag) == "--"+removedSetting
		if removed {
			warnRemoved()
		}
		return removed || nameOf(flag) == "--data-dir"
	})
	return s, nil
}

// Write stores s as the last start of a data directory.
func (s Start) Write(dataDir string) error {
	text, err := json.Marshal(s)
	if err == nil {
		err = durable.Write(filepath.Join(dataDir, StartFile), append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("store the settings of this start: %w", err)
	}
	return nil
}

// AddStartFlags merges flags into the last start of a data directory, and returns the result.
func AddStartFlags(dataDir string, flags []string) (Start, error) {
	last, err := ReadStart(dataDir)
	if err != nil || len(flags) == 0 {
		return last, err
	}
	last = last.Merge(Start{Flags: flags, Dir: "/"})
	return last, last.Write(dataDir)
}

// Replace returns the start that follows s. If next has flags, they replace the flags and variables of s. Otherwise its variables
// replace those of s, if it has any. An env file is only replaced by another one.
func (s Start) Replace(next Start) Start {
	switch {
	case len(next.Flags) > 0:
		s.Flags, s.Variables, s.Dir = next.Flags, next.Variables, next.Dir
	case len(next.Variables) > 0:
		s.Variables = next.Variables
	}
	if next.EnvFile != nil {
		s.EnvFile = next.EnvFile
	}
	if len(s.Flags) == 0 && (next.EnvFile != nil || len(next.Variables) > 0) || s.Dir == "" {
		s.Dir = next.Dir
	}
	return s
}

// Merge returns s with the flags and variables of more, which take precedence.
func (s Start) Merge(more Start) Start {
	merge := func(low, high []string) []string {
		replaced := func(one string) bool {
			return slices.ContainsFunc(high, func(other string) bool { return nameOf(one) == nameOf(other) })
		}
		return append(slices.DeleteFunc(slices.Clone(low), replaced), high...)
	}
	s.Flags, s.Variables = merge(s.Flags, more.Flags), merge(s.Variables, more.Variables)
	if s.Dir == "" {
		s.Dir = more.Dir
	}
	return s
}

// Names returns the sorted names of the settings in s.
func (s Start) Names() []string {
	var names []string
	for _, one := range slices.Concat(s.Flags, s.Variables, s.EnvFile) {
		name := strings.TrimPrefix(strings.TrimPrefix(nameOf(one), "--"), "CLOISTER_")
		names = append(names, strings.ToLower(strings.ReplaceAll(name, "_", "-")))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func nameOf(assignment string) string {
	name, _, _ := strings.Cut(assignment, "=")
	return name
}

// Given returns the settings in a command's flags and environment, except the data directory.
func (l Location) Given(flags *pflag.FlagSet, environ []string) Start {
	s := Start{Dir: "/"}
	if dir, err := os.Getwd(); err == nil {
		s.Dir = dir
	}
	env := envMap(environ)
	settingFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name == "data-dir" {
			return
		}
		if given := flags.Lookup(f.Name); given != nil && given.Changed {
			s.Flags = append(s.Flags, "--"+f.Name+"="+strings.Join(values(given), ","))
		}
		variable := envName(f.Name) + "=" + env[envName(f.Name)]
		if env[envName(f.Name)] != "" && !slices.Contains(l.variables, variable) { // systemd passes the service's variables
			s.Variables = append(s.Variables, variable)
		}
	})
	return s
}

func settingFlags() *pflag.FlagSet {
	flags := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	Flags(flags)
	return flags
}

// Load returns the settings of the location's daemon. In increasing precedence they come from the settings file, the service's
// variables, and the env file, variables and flags of s. Relative paths are resolved against the working directory.
func (l Location) Load(s Start, environ []string) (*Config, error) {
	flags := settingFlags()
	for _, flag := range s.Flags {
		name, value, _ := strings.Cut(strings.TrimPrefix(flag, "--"), "=")
		f := flags.Lookup(name)
		if f == nil {
			return nil, fmt.Errorf("the last start used the flag --%s, which this version does not support: start with other flags, or with --config ''", name)
		}
		if err := assign(f, "--"+name, []string{value}); err != nil {
			return nil, err
		}
		f.Changed = true
	}
	all := slices.Concat(environ, l.variables, s.EnvFile, s.Variables)
	if l.file != "" && envMap(all)["CLOISTER_CONFIG"] == "" {
		all = append(all, "CLOISTER_CONFIG="+l.file)
	}
	return Load(flags, append(all, "CLOISTER_DATA_DIR="+l.DataDir))
}
