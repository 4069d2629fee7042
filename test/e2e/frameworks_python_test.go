package e2e_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/adapters"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// lockedShell activates the virtual environment of test/python/NAME. Its packages are installed already, so pip only checks that a page
// names the same ones.
func lockedShell(t *testing.T, name string) string {
	t.Helper()
	return fmt.Sprintf(`PATH=%q:$PATH
pip() { for package in "${@:2}"; do [[ $package = --* ]] || grep -qxF "$package" "$TESTS/requirements.in" || return; done; }
`, filepath.Dir(harness.Python(t, name))) + commonShell(name)
}

// commonShell sets $TESTS to test/python/NAME, and prepares the examples and the SDK.
func commonShell(name string) string {
	return fmt.Sprintf(`TESTS=%q
export PYTHONPATH=$TESTS PYTHONDONTWRITEBYTECODE=1 PYTEST_ADDOPTS='-p no:cacheprovider -q -rfEx'
export HARBOR_TELEMETRY=0 LITELLM_LOCAL_MODEL_COST_MAP=True LANGSMITH_TRACING=false OPENAI_AGENTS_DISABLE_TRACING=1 HF_HUB_OFFLINE=1
mkdir examples && cp -r "$TESTS"/../../../examples/{compose,harbor,inspect} examples
eval "$(cloister env)"
`, filepath.Join(harness.Root(), "test", "python", name))
}

// framework is a Python framework with its own daemon.
type framework struct {
	t     *testing.T
	d     *harness.Daemon
	hub   *registry.Registry // replaces Docker Hub
	shell string
}

func startFramework(t *testing.T, name string, flags ...string) *framework {
	t.Helper()
	f := &framework{t: t, hub: registry.New(t, ""), shell: lockedShell(t, name)}
	f.d = harness.Start(t, append(flags, currentDebian, "--registry-mirrors", "docker.io=http://"+f.hub.Addr)...)
	return f
}

// serveStandIn serves Debian with Python under the name of an image from Docker Hub. Its pip and uv trust the host's CAs, so that they
// reach PyPI wherever the host does.
func (f *framework) serveStandIn(name string) {
	f.t.Helper()
	const bundle = "/etc/ssl/certs/ca-certificates.crt"
	img, err := mutate.Config(slimImage(f.t, f.d, bundle), v1.Config{Env: []string{"SSL_CERT_FILE=" + bundle, "PIP_CERT=" + bundle, "PIP_BREAK_SYSTEM_PACKAGES=1"}})
	if err != nil {
		f.t.Fatal(err)
	}
	f.hub.Push(name, img)
}

// run runs the scripts in one shell, and checks that they leave no sandbox.
func (f *framework) run(scripts ...string) {
	f.t.Helper()
	runSteps(f.t, f.d, []step{{page: frameworksGuide, script: f.shell + strings.Join(scripts, "\n") + "\n"}}, 20*time.Minute, nil)
	if n, err := f.d.Client().CountSandboxes(f.t.Context(), client.ListSandboxesOptions{}); n != 0 || err != nil {
		f.t.Errorf("%d sandboxes remain: %v", n, err)
	}
}

// wantTemplates fails unless the server has recognized the purpose of each template that the adapter has built.
func (f *framework) wantTemplates(want adapters.Template) {
	f.t.Helper()
	all, err := f.d.Client().ListTemplates(f.t.Context())
	if err != nil || len(all) < 2 {
		f.t.Fatalf("%d templates: %v", len(all), err)
	}
	for _, built := range all {
		if built.Names[0] != "base" && adapters.TemplateOf(built.Names...) != want {
			f.t.Errorf("the package adapters does not recognize the template %s", built.Names[0])
		}
	}
}

const frameworksGuide = "docs/how-to/frameworks.md"

// sectionScript returns the code blocks below a heading as a shell script. A program gets a scripted model, and has to print 42 last.
func sectionScript(t *testing.T, page, heading string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Root(), page))
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var script strings.Builder
	for _, block := range codeBlock.FindAllStringSubmatch(section, -1) {
		const check = " | tee /dev/stderr | grep . | tail -1 | grep -w 42\n"
		switch language, code := block[1], block[2]; language {
		case "sh":
			script.WriteString(code)
		case "python":
			script.WriteString("python - <<'END'" + check + "from scripted import model\n" + code + "END\n")
		case "js":
			script.WriteString("node --input-type=module <<END" + check + "import { $MODEL as model } from './scripted.mjs'\n" + code + "END\n")
		default:
			t.Fatalf("%s: unexpected %q block:\n%s", page, language, code)
		}
	}
	if script.Len() == 0 {
		t.Fatalf("%s has no code below %q: %v", page, heading, err)
	}
	return script.String()
}

func (f *framework) guide(heading string) string { return sectionScript(f.t, frameworksGuide, heading) }

// records exports a job's records as the manual does, and checks that a metadata key matches each trial with one complete record. trials is
// a Python expression for their names.
func (f *framework) records(heading, trials, key, imports string) string {
	return sectionScript(f.t, "docs/how-to/report-on-a-job.md", heading) + fmt.Sprintf(`python - "${job:-}" <<'END'
import csv, sys
from pathlib import Path
%s
trials, rows = %s, list(csv.DictReader(open("records.csv")))
assert len(trials) == len(rows) == 3, (trials, rows)
for trial in trials:
    [row] = [row for row in rows if row["metadata.%s"].startswith(trial)]
    assert row["end"] == "killed" and not row["incomplete"] and int(row["guest_commands"]) > 0, row
END`, imports, trials, key)
}

// example returns the commands of an example, which run in examples/.
func (f *framework) example(heading string) string {
	return "cd examples\n" + sectionScript(f.t, "examples/README.md", heading) + "cd ..\n"
}

// rewards returns a script that checks the rewards of Harbor's trials in jobs/, and then deletes them.
func rewards(trials int, want float64) string {
	return fmt.Sprintf(`python "$TESTS/check_rewards.py" %d %v`+"\nrm -r jobs", trials, want)
}

// perfectAccuracy returns a script that checks Inspect's log in logs/, and then deletes it.
func perfectAccuracy(samples int) string {
	return fmt.Sprintf(`inspect log dump logs/*.eval | python -c 'import json, sys
log = json.load(sys.stdin)
assert "results" in log, log.get("error")
assert (log["results"]["completed_samples"], log["results"]["scores"][0]["metrics"]["accuracy"]["value"]) == (%d, 1), log["results"]'
rm -r logs`, samples)
}

func TestHarbor(t *testing.T) {
	f := startFramework(t, "harbor")
	f.serveStandIn("e2bdev/base:latest")
	f.serveStandIn("library/debian:13")
	f.run(
		f.guide("Harbor"), f.records("Harbor", `[path.name for path in Path(sys.argv[1]).glob("*/")]`, "harbor.trial_name", ""), rewards(3, 1),
		f.example("Harbor dataset"), "mv examples/jobs .", rewards(3, 1),
		"harbor run --path examples/harbor --agent nop --env e2b", rewards(3, 0),
		`harbor run --path "$TESTS/tasks" --agent oracle --env e2b`, rewards(2, 1),
	)
	f.wantTemplates(adapters.Task)
}

// TestHarborWithMoreWorkersThanFit starts 12 trials on a node for two. Their builds need room too.
func TestHarborWithMoreWorkersThanFit(t *testing.T) {
	f := startFramework(t, "harbor", "--max-sandboxes", "2")
	f.serveStandIn("library/debian:13")
	f.run(f.guide("Run more workers than fit"), rewards(12, 1))
}

func TestInspect(t *testing.T) {
	f := startFramework(t, "inspect")
	f.serveStandIn("e2bdev/base:latest")
	f.serveStandIn("library/debian:13")
	perfect := perfectAccuracy(3)
	const samples = `[f"inspect-shell_tasks-{id}" for id in read_eval_log(next(Path("logs").glob("*.eval"))).eval.dataset.sample_ids]`
	f.run(f.guide("Inspect"), f.records("Inspect", samples, "name", "from inspect_ai.log import read_eval_log"), perfect, f.example("Inspect task"), "mv examples/logs .", perfect, `pytest "$TESTS"`)
	f.wantTemplates(adapters.Task)
}

func TestLangChain(t *testing.T) {
	f := startFramework(t, "langchain")
	f.run(f.guide("LangChain"), `pytest "$TESTS"`)
}

func TestOpenAIAgents(t *testing.T) {
	f := startFramework(t, "openai-agents")
	f.run(f.guide("OpenAI Agents SDK for Python"), `pytest "$TESTS"`)
}

// TestSmolagents builds the code interpreter from Debian's archive.
func TestSmolagents(t *testing.T) {
	f := startFramework(t, "smolagents", "--pool-min", "0", "--pool-max", "0")
	f.run(f.guide("smolagents"))
}

// TestVerifiers runs verifiers' default agent, which installs packages from PyPI in its sandbox.
func TestVerifiers(t *testing.T) {
	f := startFramework(t, "verifiers")
	f.serveStandIn("library/python:3.11-slim")
	model := httptest.NewServer(http.HandlerFunc(writeAnswer))
	defer model.Close()
	_, port, _ := net.SplitHostPort(harness.FreeAddr(t))
	f.run(
		fmt.Sprintf(`read -r HOST _ < <(hostname -I); export PORT=%s TASKSET=write-answer MODEL=scripted OPENAI_BASE_URL=%s OPENAI_API_KEY=key`, port, model.URL),
		f.guide("verifiers"), `python "$TESTS/check_rewards.py" 2`,
	)
	f.wantTemplates(adapters.Task)
}

// writeAnswer implements the Chat Completions API. It makes one tool call, and then stops.
func writeAnswer(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	if r.Method == http.MethodGet { // the list of models
		_, _ = io.WriteString(w, `{"object":"list","data":[]}`)
		return
	}
	body, _ := io.ReadAll(r.Body)
	reason, message := "stop", `{"role":"assistant","content":"done"}`
	if !regexp.MustCompile(`"role": ?"tool"`).Match(body) {
		reason, message = "tool_calls", fmt.Sprintf(
			`{"role":"assistant","tool_calls":[{"index":0,"id":"1","type":"function","function":{"name":"bash","arguments":%q}}]}`,
			`{"command":"echo $((6*7)) >answer.txt"}`)
	}
	const reply = `{"id":"1","created":1,"model":"scripted","object":%q,"choices":[{"index":0,"finish_reason":%q,%q:%s}]}`
	var request struct{ Stream bool }
	if json.Unmarshal(body, &request) == nil && request.Stream {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = fmt.Fprintf(w, "data: "+reply+"\n\ndata: [DONE]\n\n", "chat.completion.chunk", reason, "delta", message)
		return
	}
	_, _ = fmt.Fprintf(w, reply, "chat.completion", reason, "message", message)
}
