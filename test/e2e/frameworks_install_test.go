package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// newEnvironment creates an empty virtual environment with an interpreter, and checks its version.
const newEnvironment = `%q -m venv ~/.venvs/framework && . ~/.venvs/framework/bin/activate
python --version | grep -F 'Python %s.'
export PIP_NO_COMPILE=1 PIP_QUIET=1
`

// pythonOf returns the version of Python that the guide names for a framework.
func pythonOf(t *testing.T, framework string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Root(), frameworksGuide))
	named := regexp.MustCompile(`Use Python (3\.\d+), but (3\.\d+) for ([^.]+)\.`).FindStringSubmatch(string(text))
	if named == nil {
		t.Fatalf("the guide names no version of Python: %v", err)
	}
	if strings.Contains(named[3], framework) {
		return named[2]
	}
	return named[1]
}

// TestGuideInNewEnvironments runs the guide's lines with the real pip, which selects today's packages.
func TestGuideInNewEnvironments(t *testing.T) {
	f := startFramework(t, "harbor")
	f.serveStandIn("library/debian:13")
	// The other tests of these two need a template that takes long to build, and a model server.
	installOnly := func(heading, check string) string {
		return regexp.MustCompile(`(?m)^pip install .*\n`).FindString(f.guide(heading)) + check
	}
	const upgrade = "Compose tasks in Harbor"
	for _, c := range []struct {
		name, heading string
		scripts       []string
	}{
		{"harbor", "Harbor", []string{f.guide("Harbor"), rewards(3, 1), installOnly(upgrade, "python -c 'import harbor.environments.e2b as e; assert e._HAS_E2B and e.DIND_TEMPLATE_NAME'")}},
		{"inspect", "Inspect", []string{f.guide("Inspect"), perfectAccuracy(3)}},
		{"langchain", "LangChain", []string{f.guide("LangChain")}},
		{"openai-agents", "OpenAI Agents SDK for Python", []string{f.guide("OpenAI Agents SDK for Python")}},
		{"smolagents", "smolagents", []string{installOnly("smolagents", "python -c 'import e2b_code_interpreter, smolagents.remote_executors'")}},
		{"verifiers", "verifiers", []string{installOnly("verifiers", "python -c 'import e2b, verifiers.v1.runtimes.e2b'; vf-eval --help")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			shell := fmt.Sprintf(newEnvironment, harness.Python(t, c.name), pythonOf(t, c.heading)) + commonShell(c.name)
			(&framework{t: t, d: f.d, hub: f.hub, shell: shell}).run(c.scripts...)
		})
	}
}
