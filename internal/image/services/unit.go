package services

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	systemd "github.com/coreos/go-systemd/v22/unit"

	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/image/tree"
)

const maxDropIns = 16

// unit has the values of a systemd unit's directives.
type unit map[string][]string

// readUnit reads a unit and its drop-ins. The result is empty if there is no readable unit.
func readUnit(t *tree.Tree, name string) unit {
	u := unit{}
	for _, dir := range []string{"/etc", "/usr/local/lib", "/usr/lib", "/lib"} {
		if text, err := t.ReadFile(dir+"/systemd/system/"+name+".service", maxUnitSize); err == nil {
			u.add(text)
			break
		}
	}
	dropIns := t.Glob("/etc/systemd/system/" + name + ".service.d/*.conf")
	for _, file := range dropIns[:min(len(dropIns), maxDropIns)] {
		text, _ := t.ReadFile(file, maxUnitSize) // systemd also ignores an unreadable one
		u.add(text)
	}
	return u
}

func (u unit) add(text []byte) {
	options, _ := systemd.DeserializeOptions(bytes.NewReader(text)) // command reports what is missing
	for _, o := range options {
		if o.Value == "" {
			delete(u, o.Name)
		} else {
			u[o.Name] = append(u[o.Name], strings.ReplaceAll(o.Value, "\\\n", " "))
		}
	}
}

func (u unit) last(name string) string {
	if values := u[name]; len(values) > 0 {
		return values[len(values)-1]
	}
	return ""
}

func (u unit) unmetCondition(t *tree.Tree) string {
	for _, condition := range u["ConditionPathExists"] {
		if file, negated := strings.CutPrefix(condition, "!"); strings.HasPrefix(file, "/") && (t.Lookup(file) != nil) == negated {
			return "ConditionPathExists=" + condition
		}
	}
	return ""
}

// command returns a shell script that starts the unit, or why the unit is not simple enough.
func (u unit) command() (string, error) {
	kind := cmp.Or(u.last("Type"), "simple")
	foreground := slices.Contains([]string{"simple", "exec", "notify", "idle"}, kind)
	all := strings.Join(slices.Concat(u["ExecStartPre"], u["ExecStart"], u["ExecStartPost"], u["Environment"], u["User"], u["WorkingDirectory"]), " ")
	switch {
	case len(u["ExecStart"]) == 0:
		return "", errors.New("it has neither an init script nor a unit with ExecStart")
	case !foreground && kind != "forking" && kind != "oneshot":
		return "", fmt.Errorf("its Type=%s needs systemd", kind)
	case u.last("DynamicUser") != "" && u.last("User") == "":
		return "", errors.New("its DynamicUser needs systemd")
	case specifier.MatchString(strings.ReplaceAll(all, "%%", "")):
		return "", errors.New("its % specifiers need systemd")
	}
	script := u.prepare()
	for _, directive := range []string{"ExecStartPre", "ExecStart", "ExecStartPost"} {
		for _, value := range u[directive] {
			line, optional := u.commandLine(value)
			if foreground && directive == "ExecStart" {
				line = system("setsid") + " " + line + " &\n" + system("sleep") + " 1; kill -0 $! 2>/dev/null || wait $!"
			}
			if optional {
				line += " || true"
			}
			script = append(script, line)
		}
	}
	return strings.Join(script, "\n"), nil
}

// readEnvFile defines a function that reads an EnvironmentFile. A shell cannot source one, because its values may have unquoted spaces.
const readEnvFile = `read_env() { while read -r line || [ -n "$line" ]; do
case $line in [A-Za-z_]*=[\"\']*[\"\']) eval "export $line" ;; [A-Za-z_]*=*) export "$line" ;; esac; done <"$1"; }`

// prepare returns the commands that set up the unit's variables and directories.
func (u unit) prepare() []string {
	user := recipe.Quote(cmp.Or(u.last("User"), "root"))
	script := []string{"set -ef", readEnvFile, "export USER=" + user + " LOGNAME=" + user + ` HOME="$(` + recipe.UseSystemPath + `getent passwd ` + user + ` | cut -d: -f6)"`}
	for _, assignment := range words(strings.Join(u["Environment"], " ")) {
		script = append(script, "export "+recipe.Quote(assignment))
	}
	for _, value := range u["EnvironmentFile"] {
		file, optional := strings.CutPrefix(value, "-")
		script = append(script, fmt.Sprintf("if ! %t || [ -e %s ]; then read_env %[2]s; fi", optional, recipe.Quote(file)))
	}
	for _, kind := range [][2]string{{"Runtime", "/run/"}, {"State", "/var/lib/"}, {"Cache", "/var/cache/"}, {"Logs", "/var/log/"}} {
		for _, dir := range words(strings.Join(u[kind[0]+"Directory"], " ")) {
			script = append(script, fmt.Sprintf("(%smkdir -p %s; chown %s %[2]s); export %[4]s_DIRECTORY=%[2]s",
				recipe.UseSystemPath, recipe.Quote(kind[1]+dir), user, strings.ToUpper(kind[0])))
		}
	}
	dir, optional := strings.CutPrefix(cmp.Or(u.last("WorkingDirectory"), "/"), "-")
	if dir != "~" {
		dir = recipe.Quote(dir)
	}
	return append(script, fmt.Sprintf("cd %s || %t", dir, optional))
}

var (
	specifier = regexp.MustCompile(`%[A-Za-z]`)
	word      = regexp.MustCompile(`(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|\S)+`)
	quoting   = regexp.MustCompile(`"(?:\\.|[^"\\])*"|'[^']*'`)
	// A variable that is a word by itself is split into words, and one in braces is not.
	splitVariable = regexp.MustCompile(`^\$\w+$`)
	variable      = regexp.MustCompile(`\$\$|\$\{[A-Za-z_]\w*\}`)
)

// words splits a value at spaces outside quotes.
func words(value string) []string {
	unescape := strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n", `\t`, "\t", `\ `, " ", `\;`, ";", "%%", "%")
	all := word.FindAllString(value, -1)
	for i, w := range all {
		all[i] = unescape.Replace(quoting.ReplaceAllStringFunc(w, func(quoted string) string { return quoted[1 : len(quoted)-1] }))
	}
	return all
}

// commandLine translates an Exec directive for the shell, and reports whether it may fail.
func (u unit) commandLine(value string) (line string, optional bool) {
	command := strings.TrimLeft(value, "-+!")
	prefixes := value[:len(value)-len(command)]
	args := []string{system("env")}
	if user := u.last("User"); user != "" && !strings.ContainsAny(prefixes, "+!") {
		group := `"$(` + recipe.UseSystemPath + `id -g "$USER")"`
		if name := u.last("Group"); name != "" {
			group = recipe.Quote(name)
		}
		args = []string{system("setpriv"), "--init-groups --reuid", recipe.Quote(user), "--regid", group}
	}
	for _, w := range words(command) {
		if !splitVariable.MatchString(w) {
			w = variable.ReplaceAllStringFunc(recipe.Quote(w), func(v string) string {
				if v == "$$" {
					return "$"
				}
				return `'"` + v + `"'`
			})
		}
		args = append(args, w)
	}
	return strings.Join(args, " "), strings.Contains(prefixes, "-")
}
