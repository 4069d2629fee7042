package config

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"
)

// The systemd units of a host. ProxyUnit runs a proxy on a host that is also a node.
const (
	MainUnit  = "cloister.service"
	ProxyUnit = "cloister-proxy.service"
)

// The files that configure a host's units.
const (
	MainFile      = "/etc/cloister.yaml"
	ProxyFile     = "/etc/cloister-proxy.yaml"
	VariablesFile = "/etc/default/cloister"
	// DataDirFile contains the data directory of a service that `launch` or --env-file installed, unless that is the default.
	DataDirFile = "/etc/cloister/data-dir"
	// LastRunFile contains the data directory on which the main unit last ran. A purge deletes it.
	LastRunFile = "/etc/cloister/last-run"
)

// Host reads the configuration of a host's units.
type Host struct {
	// Root is a prefix of all paths, for tests.
	Root string
}

// Location is the daemon that a command refers to.
type Location struct {
	DataDir string
	// Unit is the unit for DataDir, whether or not it is installed. It is empty for any other directory, to which the host's
	// files do not apply.
	Unit string
	// Fixed is true if the host's settings name the directory.
	Fixed bool

	file      string
	variables []string
}

// Main returns the location of the host's main unit. It treats an unreadable or invalid file as empty; Load reports the error.
func (h Host) Main() Location {
	l := Location{Unit: MainUnit}
	text, _ := os.ReadFile(h.Root + VariablesFile)
	l.variables = parseVariables(string(text))
	if _, err := os.Stat(h.Root + MainFile); err == nil {
		l.file = h.Root + MainFile
	}
	env := envMap(l.variables)
	named := cmp.Or(env["CLOISTER_DATA_DIR"], dataDirIn(cmp.Or(env["CLOISTER_CONFIG"], l.file)))
	adopted, _ := os.ReadFile(h.Root + DataDirFile)
	l.DataDir, l.Fixed = cmp.Or(named, strings.TrimSpace(string(adopted)), Default().DataDir), named != ""
	return l
}

// Locate returns the location that a command's flags and environment name, or that of the main unit.
func (h Host) Locate(flags *pflag.FlagSet, environ []string) Location {
	main, env := h.Main(), envMap(environ)
	file := env["CLOISTER_CONFIG"]
	if f := flags.Lookup("config"); f != nil && f.Changed {
		file = f.Value.String()
	}
	dir := cmp.Or(env["CLOISTER_DATA_DIR"], dataDirIn(file), main.DataDir)
	if f := flags.Lookup("data-dir"); f != nil && f.Changed {
		dir = cmp.Or(f.Value.String(), " ") // Load rejects it; it must not mean the default
		if abs, err := filepath.Abs(dir); err == nil && !strings.ContainsAny(dir[:1], " ~$") {
			dir = abs
		}
	}
	if filepath.Clean(dir) == filepath.Clean(main.DataDir) {
		return main
	}
	if proxy := dataDirIn(h.Root + ProxyFile); proxy != "" && filepath.Clean(dir) == filepath.Clean(proxy) {
		return Location{DataDir: dir, Unit: ProxyUnit, Fixed: true, file: h.Root + ProxyFile}
	}
	return Location{DataDir: dir}
}

// Variables returns the names of the settings in the unit's environment file.
func (l Location) Variables() []string { return Start{Variables: l.variables}.Names() }

// IsUnitVariable reports whether a NAME=VALUE pair is a setting from the unit's environment file.
func (l Location) IsUnitVariable(pair string) bool {
	return strings.HasPrefix(pair, "CLOISTER_") && slices.Contains(l.variables, pair)
}

// IgnoredVariables describes the lines of the main unit's environment file that have no effect.
func (h Host) IgnoredVariables() []string {
	text, _ := os.ReadFile(h.Root + VariablesFile) // it is optional
	out := UnknownVariables(parseVariables(string(text)))
	for i, line := range strings.Split(string(text), "\n") {
		name := nameOf(strings.TrimSpace(line))
		if strings.Index(name, "CLOISTER_") > 0 && !strings.ContainsAny(name[:1], "#;") {
			out = append(out, fmt.Sprintf("line %d: systemd ignores a name after `export` or a byte order mark", i+1))
		}
	}
	return out
}

// UnknownVariables describes the CLOISTER_ variables that are neither a setting nor a variable of the command line.
func UnknownVariables(variables []string) []string {
	var out []string
	flags := settingFlags()
	for _, name := range (Start{Variables: variables}).Names() {
		other := slices.Contains([]string{"join-token", "api-key", "api-url", "sandbox-url", "project"}, name)
		if flags.Lookup(name) == nil && !other {
			out = append(out, fmt.Sprintf("%s is not a setting; %s", envName(name), nearest(flags, name)))
		}
	}
	return out
}

// Bare returns the location without the host's settings.
func (l Location) Bare() Location { return Location{DataDir: l.DataDir, Unit: l.Unit} }

// dataDirIn returns the data-dir of a settings file. It also finds the key in a file with a syntax error on another line.
func dataDirIn(file string) string {
	text, _ := os.ReadFile(file) //nolint:gosec // the user names the file; Load reports errors
	var keys struct {
		DataDir string `yaml:"data-dir"`
	}
	if yaml.Unmarshal(text, &keys) != nil {
		for line := range strings.Lines(string(text)) {
			_ = yaml.Unmarshal([]byte(line), &keys) // most lines have other keys
		}
	}
	return keys.DataDir
}

// parseVariables returns the CLOISTER_ variables of a systemd environment file. It joins continued lines and removes enclosing quotes.
func parseVariables(text string) []string {
	var out []string
	for line := range strings.Lines(strings.ReplaceAll(text, "\\\n", "")) {
		name, value, ok := strings.Cut(line, "=")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		if !ok || !strings.HasPrefix(name, "CLOISTER_") {
			continue
		}
		quoted := func(mark string) bool {
			return len(value) > 1 && strings.HasPrefix(value, mark) && strings.HasSuffix(value, mark)
		}
		switch {
		case quoted("'"):
			value = value[1 : len(value)-1]
		case quoted(`"`):
			value = strings.NewReplacer(`\"`, `"`, `\\`, `\`, `\$`, `$`, "\\`", "`").Replace(value[1 : len(value)-1])
		default:
			value = strings.NewReplacer(`\\`, `\`, `\`, "").Replace(value)
		}
		out = append(out, name+"="+value)
	}
	return out
}

// envMap returns the variables by name. The last value of a name wins.
func envMap(environ []string) map[string]string {
	env := make(map[string]string, len(environ))
	for _, kv := range environ {
		if k, v, ok := strings.Cut(kv, "="); ok {
			env[k] = v
		}
	}
	return env
}
