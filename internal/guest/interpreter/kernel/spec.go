package kernel

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// startR starts IRkernel, and records whether a cell has seeded the random generator.
const startR = "attach(list(set.seed=function(seed,...){options(cloister.seeded=!is.null(seed));base::set.seed(seed,...)}),name='cloister',warn.conflicts=FALSE);" +
	"IRkernel::main()"

// Spec describes how to start the kernel of a language.
type Spec struct {
	language string
	hint     string // what to install
	start    func(context.Context, *process) (protocol, error)
	// clobbersEnv means that a start script overwrites variables, so the first cell sets them again.
	clobbersEnv bool
}

// Language returns the canonical name of a language.
func Language(name string) string {
	switch name = strings.ToLower(strings.TrimSpace(name)); name {
	case "", "python3":
		return "python"
	case "js":
		return "javascript"
	case "ts":
		return "typescript"
	case "ir":
		return "r"
	}
	return name
}

// Find returns the kernel for a canonical language name, or the installed Jupyter kernel of that name.
func Find(language string) (Spec, error) {
	const option = ", or run `cloister template install code-interpreter-v1 --with r,java`."
	s := Spec{language: language}
	switch language {
	case "python":
		s.hint = "It needs ipykernel: add `pip install ipykernel` or `apt-get install python3-ipykernel` to the template, or use the template code-interpreter-v1."
		s.start = driverSpec{argv: []string{"python3", "{dir}/drivers/cloister_kernel.py", "{dir}"}}.start
	case "r":
		s.hint = "It needs IRkernel: add `apt-get install r-cran-irkernel` to the template" + option
		s.start = jupyterSpec{Argv: []string{"R", "--slave", "-e", startR, "--args", "{connection_file}"}, setEnv: setEnvInR}.start
		s.clobbersEnv = true
	case "javascript", "typescript":
		s.hint = "It needs Node.js 18 or later: add `apt-get install nodejs esbuild` to the template."
		s.start = driverSpec{argv: []string{"node", "--expose-internals", "{dir}/drivers/node.cjs", "{dir}", language}}.start
	case "java":
		s.hint = "It needs JDK 17 or later: add `apt-get install default-jdk-headless` to the template" + option
		s.start = driverSpec{argv: []string{"java", "-XX:+UseSerialGC", "--add-opens=java.base/java.lang=ALL-UNNAMED", "{dir}/drivers/Driver.java", "{dir}"}}.start
	case "bash":
		s.hint = "It needs bash: add the package to the template."
		s.start = driverSpec{
			argv:    []string{"bash", "--noediting", "--rcfile", "{dir}/drivers/bashrc", "-i"},
			trigger: `__cell_begin; . "$__cell_dir/cell" </dev/null`,
		}.start
	default:
		return findInstalled(language)
	}
	return s, nil
}

func findInstalled(name string) (Spec, error) {
	for _, prefix := range []string{"/root/.local", "/home/*/.local", "/opt/*", "/usr/local", "/usr"} {
		dirs, _ := filepath.Glob(prefix + "/share/jupyter/kernels/*") // the pattern is valid
		for _, dir := range dirs {
			if !strings.EqualFold(filepath.Base(dir), name) {
				continue
			}
			file, spec := filepath.Join(dir, "kernel.json"), jupyterSpec{resources: dir}
			text, err := os.ReadFile(file) //nolint:gosec // a file of the sandbox
			if err == nil {
				err = json.Unmarshal(text, &spec)
			}
			if err != nil {
				return Spec{}, fmt.Errorf("read %s: %w", file, err)
			}
			return Spec{language: name, hint: "Check " + file + ". The kernel must support the ipc transport.", start: spec.start}, nil
		}
	}
	return Spec{}, fmt.Errorf("unknown language %.80q: expected python, javascript, typescript, bash, r, java, or the name of an installed Jupyter kernel", name)
}

// setEnvInR returns R code that applies the changes. R understands the escapes in Go's string literals.
func setEnvInR(env changes) string {
	var code strings.Builder
	for name, value := range env {
		if value == nil {
			fmt.Fprintf(&code, "base::Sys.unsetenv(%q)\n", name)
		} else {
			fmt.Fprintf(&code, "base::Sys.setenv(%q = %q)\n", name, *value)
		}
	}
	if env["E2B_SANDBOX_ID"] != nil {
		var seed [4]byte
		_, _ = rand.Read(seed[:]) // it never fails
		fmt.Fprintf(&code, "if (!base::getOption('cloister.seeded', FALSE)) base::set.seed(%d)\n", binary.BigEndian.Uint32(seed[:])>>1)
	}
	return code.String()
}

// expand replaces placeholders in a command line.
func expand(argv []string, pairs ...string) []string {
	r := strings.NewReplacer(pairs...)
	out := make([]string, 0, len(argv))
	for _, arg := range argv {
		out = append(out, r.Replace(arg))
	}
	return out
}
