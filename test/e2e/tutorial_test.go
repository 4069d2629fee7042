package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// TestSandboxTutorial runs the shell and JavaScript blocks of the README and of the first tutorial.
func TestSandboxTutorial(t *testing.T) {
	t.Parallel()
	d := harness.Start(t, harness.Debian, "--pool-min", "0", "--pool-max", "0")
	harness.InstallPackages(t, filepath.Join(harness.Root(), "test", "e2e"))
	runFirstPages(t, d, "")
}

// runFirstPages runs the README and the first tutorial. python is as for readStepsWith.
func runFirstPages(t *testing.T, d *harness.Daemon, python string) {
	t.Helper()
	runSteps(t, d, readStepsWith(t, "README.md", python), 4*time.Minute, []string{"make up", "make test"})
	runSteps(t, d, readStepsWith(t, "docs/tutorial/first-sandbox.md", python), 8*time.Minute, []string{"make up", "sudo install ", "python3 -m venv ", "npm install "})
}

// TestWorkspaceTutorial runs the workspace tutorial with a local registry in place of Docker Hub.
func TestWorkspaceTutorial(t *testing.T) {
	t.Parallel()
	const page = "docs/tutorial/first-workspace.md"
	projects, hub := t.TempDir(), registry.New(t, "")
	image := hub.Push("debian:13", registry.Image(t, v1.Config{}, harness.TinyTree(t, "sed")))
	d := harness.Start(t, "--host-paths", projects, "--outbound-hosts", hub.Addr)
	lab := step{script: fmt.Sprintf("export PROJECTS=%q IMAGE=%q\nssh() { command ssh -F ~/.ssh/config \"$@\"; }\n", projects, image)} // ssh ignores HOME
	runSteps(t, d, append([]step{lab}, readSteps(t, page)...), 8*time.Minute, []string{"PROJECTS=", "IMAGE=", `echo "host-paths`, "sudo cloister reload"})
}

// TestVMTutorial runs the shell blocks of the VM tutorial. It builds a Debian image and boots it three times.
func TestVMTutorial(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("VMs need an x86-64 host")
	}
	d := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	runPage(t, d, "docs/tutorial/first-vm.md", 45*time.Minute, "sudo apt-get install ", "sudo cloister up ")
}

// step is a runnable code block of a page.
type step struct {
	page, script string
	// output is the expected standard output. Empty means that only the exit code is checked.
	output string
}

var codeBlock = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```")

// readSteps converts the code blocks of a page to shell scripts. A text block is the expected output of the step before it. The
// output in console blocks contains IDs and times, so only their commands are used.
func readSteps(t *testing.T, page string) []step {
	t.Helper()
	return readStepsWith(t, page, "")
}

// readStepsWith is readSteps. If python is an interpreter, the Python blocks run in place of the JavaScript ones.
func readStepsWith(t *testing.T, page, python string) []step {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Root(), page))
	if err != nil {
		t.Fatal(err)
	}
	var steps []step
	for _, block := range codeBlock.FindAllStringSubmatch(string(text), -1) {
		switch language, code := block[1], block[2]; {
		case language == "sh":
			steps = append(steps, step{page: page, script: code})
		case language == "console":
			steps = append(steps, step{page: page, script: promptedCommands(code)})
		case language == "python" && python != "":
			steps = append(steps, step{page: page, script: fmt.Sprintf("cat >step.py <<'END'\n%sEND\n%q step.py\n", code, python)})
		case language == "js" && python == "":
			steps = append(steps, step{page: page, script: "cat >step.mjs <<'END'\n" + code + "END\nnode step.mjs\n"})
		case language == "text" && len(steps) > 0:
			steps[len(steps)-1].output = code
		case language != "python" && language != "js":
			t.Fatalf("%s: unexpected %q block:\n%s", page, language, code)
		}
	}
	if !slices.ContainsFunc(steps, func(s step) bool { return s.output != "" }) {
		t.Fatalf("%s has no step with expected output", page)
	}
	return steps
}

// promptedCommands returns the lines of a console block that follow a prompt.
func promptedCommands(block string) string {
	var commands strings.Builder
	for line := range strings.Lines(block) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			commands.WriteString(command)
		}
	}
	return commands.String()
}

// endOfStep separates the output of consecutive steps.
const endOfStep = "--- end of step ---"

// joinSteps returns one script for all steps, so that they share variables. It omits the lines that start with one of the setup
// prefixes, each of which must occur.
func joinSteps(t *testing.T, steps []step, setup []string) string {
	t.Helper()
	var joined strings.Builder
	joined.WriteString("sudo() { \"$@\"; }\n") // the test already runs as root
	for _, s := range steps {
		fmt.Fprintf(&joined, "%secho '%s'\n", s.script, endOfStep)
	}
	script := joined.String()
	for _, prefix := range setup {
		line := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(prefix) + `.*\n`)
		if !line.MatchString(script) {
			t.Fatalf("no command starts with %q", prefix)
		}
		script = line.ReplaceAllString(script, "")
	}
	return script
}

// runPage runs the steps of a page against the daemon and compares their output. The setup prefixes name the commands that
// install software or start a daemon; the harness has done their work.
func runPage(t *testing.T, d *harness.Daemon, page string, timeout time.Duration, setup ...string) {
	t.Helper()
	runSteps(t, d, readSteps(t, page), timeout, setup)
}

func runSteps(t *testing.T, d *harness.Daemon, steps []step, timeout time.Duration, setup []string) {
	t.Helper()
	page := steps[len(steps)-1].page
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euxo", "pipefail", "-c", joinSteps(t, steps, setup))
	cmd.Dir, cmd.Env = readerHome(t, d)
	cmd.WaitDelay = time.Second
	var trace bytes.Buffer
	cmd.Stderr = &trace
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\nstandard output:\n%s\ntrace:\n%s", page, err, out, &trace)
	}
	compareOutputs(t, page, steps, string(out))
}

// compareOutputs checks the standard output of a script from joinSteps that has succeeded.
func compareOutputs(t *testing.T, page string, steps []step, out string) {
	t.Helper()
	outputs := strings.Split(out, endOfStep+"\n")
	for i, s := range steps {
		if s.output != "" && outputs[i] != s.output {
			t.Errorf("%s:\n%sprinted %q, want %q", page, s.script, outputs[i], s.output)
		}
	}
}

// readerHome returns a home directory with bin/cloister and the npm packages, and an environment without E2B settings.
func readerHome(t *testing.T, d *harness.Daemon) (home string, env []string) {
	t.Helper()
	home = t.TempDir()
	bin, modules := filepath.Join(home, "bin"), filepath.Join(harness.Root(), "test", "e2e", "node_modules")
	if err := os.Mkdir(bin, 0o700); err != nil {
		t.Fatal(err)
	}
	for link, target := range map[string]string{"bin/cloister": harness.Binary(t), "node_modules": modules} {
		if err := os.Symlink(target, filepath.Join(home, link)); err != nil {
			t.Fatal(err)
		}
	}
	// ssh ignores HOME, and would add the VM's host key to root's own known_hosts.
	const ssh = "#!/bin/sh\nPATH=${PATH#*:} exec ssh -o UserKnownHostsFile=/dev/null \"$@\"\n"
	if err := os.WriteFile(filepath.Join(bin, "ssh"), []byte(ssh), 0o700); err != nil {
		t.Fatal(err)
	}
	path := bin + ":" + filepath.Join(modules, ".bin") + ":" + os.Getenv("PATH") //nolint:forbidigo // The host's tools come last.
	return home, []string{"HOME=" + home, "PATH=" + path, "CLOISTER_DATA_DIR=" + d.DataDir()}
}
