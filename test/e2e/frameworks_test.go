package e2e_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestFrameworks runs the E2B adapters of agent frameworks from npm, with the variables that `cloister env` prints.
func TestFrameworks(t *testing.T) {
	d := harness.Start(t, harness.Debian, "--pool-min", "0", "--pool-max", "0")
	here := filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, here)
	harness.InstallPackages(t, filepath.Join(here, "frameworks"))
	var settings map[string]string
	if out, _ := d.CLI(t.Context(), "env", "--json"); json.Unmarshal([]byte(out), &settings) != nil {
		t.Fatalf("cloister env: %s", out)
	}
	env := append(os.Environ(), "OPENAI_AGENTS_DISABLE_TRACING=1", "MASTRA_TELEMETRY_DISABLED=1")
	for name, value := range settings {
		env = append(env, name+"="+value)
	}
	shell := fmt.Sprintf("export OPENAI_AGENTS_DISABLE_TRACING=1 MASTRA_TELEMETRY_DISABLED=1\neval \"$(cloister env)\"\ncd %q\n", filepath.Join(here, "frameworks"))
	for name, heading := range map[string]string{"openai": "OpenAI Agents SDK for JavaScript", "mastra": "Mastra", "computesdk": "ComputeSDK"} {
		t.Run(name, func(t *testing.T) {
			runNode(t, here, env, filepath.Join("frameworks", name+".test.mjs"))
			runSteps(t, d, []step{{page: frameworksGuide, script: shell + "MODEL=" + name + "\n" + sectionScript(t, frameworksGuide, heading)}}, 10*time.Minute, nil)
		})
	}
	t.Run("project options", func(t *testing.T) {
		text, err := os.ReadFile(filepath.Join(harness.Root(), frameworksGuide))
		options := regexp.MustCompile("sudo cloister project [^`\n]*`").FindAllString(string(text), -1)
		if len(options) == 0 {
			t.Fatalf("the guide has no options: %v", err)
		}
		script := strings.ReplaceAll(strings.Join(options, ""), "`", "\n") + sectionScript(t, frameworksGuide, "slime")
		runSteps(t, d, []step{{page: frameworksGuide, script: script}}, 5*time.Minute, nil)
	})
}
