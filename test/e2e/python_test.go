package e2e_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// TestPythonSDK runs the tests of test/python/sdk, with the variables of `cloister env` and with URLs.
func TestPythonSDK(t *testing.T) { //nolint:tparallel // the subtests share one node's capacity
	t.Parallel()
	python, hub := harness.Python(t, "sdk"), registry.New(t, "")
	hub.Push("task:root", registry.Image(t, v1.Config{}, harness.TinyTree(t, "chown", "nproc")))
	d := harness.Start(t, "--base-sources", "dir:"+harness.TinyTree(t, "mkfifo", "nproc"), "--outbound-hosts", hub.Addr)
	for name, c := range map[string]struct{ setup, args string }{
		"cloister env": {setup: `eval "$("$CLOISTER_BINARY" env)"`},
		"URLs":         {setup: "export " + urlModeSettings(t), args: "--ignore test_surface.py"},
	} {
		t.Run(name, func(t *testing.T) {
			runPytest(t, python, append(d.Env(), "E2E_REGISTRY="+hub.Addr), c.setup, c.args)
		})
	}
}

// urlModeSettings returns the assignments that the manual recommends for a client with E2B_SANDBOX_URL.
func urlModeSettings(t *testing.T) string {
	t.Helper()
	const page = "docs/reference/e2b-compatibility.md"
	text, err := os.ReadFile(filepath.Join(harness.Root(), page))
	line := regexp.MustCompile(`(?m)^export (E2B_MAX_CONNECTIONS=.*)$`).FindSubmatch(text)
	if line == nil {
		t.Fatalf("%s does not set E2B_MAX_CONNECTIONS: %v", page, err)
	}
	return string(line[1])
}

// runPytest runs pytest after a shell command, with the usual limit of file descriptors and with an HTTP proxy that it must not use.
func runPytest(t *testing.T, python string, env []string, setup, args string) {
	t.Helper()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("the HTTP proxy got %s %s", r.Method, r.RequestURI)
		w.WriteHeader(http.StatusBadGateway)
	}))
	defer proxy.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 14*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euc", setup+"\nulimit -n 1024\nexec \"$0\" -B -m pytest -q "+args, python)
	cmd.Dir = filepath.Join(harness.Root(), "test", "python", "sdk")
	cmd.Env = append(slices.Clip(env), "NO_PROXY=", "no_proxy=")
	for _, name := range []string{"HTTP_PROXY", "HTTPS_PROXY"} {
		cmd.Env = append(cmd.Env, name+"="+proxy.URL, strings.ToLower(name)+"="+proxy.URL)
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// TestPythonSDKUnderMaintenance restarts and drains the nodes of a sandbox that the SDK is using.
func TestPythonSDKUnderMaintenance(t *testing.T) {
	t.Parallel()
	python := harness.Python(t, "sdk")
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, AllInOne: true})
	if out, code := c.Server.CLI(t.Context(), "node", "cordon", c.Server.Name); code != 0 { // its proxy must keep running
		t.Fatalf("cordon the server: exit code %d, %s", code, out)
	}
	key, err := c.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "sdk", Role: "sandboxes"})
	if err != nil {
		t.Fatal(err)
	}
	box, err := c.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 600})
	if err != nil {
		t.Fatal(err)
	}
	in, out := c.Server.Pipe(t.Context(), "env", "E2B_API_URL=http://127.0.0.1:3000", "E2B_SANDBOX_URL=http://127.0.0.1:3002",
		"E2B_API_KEY="+key.Secret, "no_proxy=*", "NO_PROXY=*", python, "-B", filepath.Join(harness.Root(), "test", "python", "sdk", "steady_client.py"), box.ID)
	lines := bufio.NewReader(out)
	if first, _ := lines.ReadString('\n'); first != "ready\n" {
		rest, _ := io.ReadAll(lines)
		t.Fatalf("the client printed %s%s", first, rest)
	}
	first := c.Machine(box.NodeID)
	for _, node := range []*harness.Machine{first, c.Nodes[1-slices.Index(c.Nodes, first)]} {
		node.Signal(os.Interrupt)
		node.Again()
		c.Wait("the node to be back", func(ctx context.Context) bool {
			n, err := c.Node(ctx, node)
			return err == nil && n.State == "ready"
		})
		for _, args := range [][]string{{"drain", node.Name, "--timeout", "2m"}, {"uncordon", node.Name}} {
			if out, code := c.Server.CLI(t.Context(), append([]string{"node"}, args...)...); code != 0 {
				t.Fatalf("node %v: exit code %d, %s", args, code, out)
			}
		}
		if now, err := c.Client().GetSandbox(t.Context(), box.ID); err != nil || c.Machine(now.NodeID) == node {
			t.Fatalf("after the drain of %s: %+v, %v", node.Name, now, err)
		}
	}
	_ = in.Close()
	if rest, _ := io.ReadAll(lines); string(rest) != "passed\n" {
		t.Errorf("the client printed %s", rest)
	}
}

// TestPythonPages runs the Python code of the README, the first tutorial and examples/.
func TestPythonPages(t *testing.T) {
	t.Parallel()
	python := harness.Python(t, "sdk")
	d := harness.Start(t, harness.Debian, "--pool-min", "0", "--pool-max", "0")
	runFirstPages(t, d, python)
	runSteps(t, d, pythonExamples(t, python), 8*time.Minute, nil)
}

// TestEvaluationTutorial runs the evaluation tutorial with a local registry in place of Docker Hub.
func TestEvaluationTutorial(t *testing.T) {
	t.Parallel()
	python := harness.Python(t, "sdk")
	hub, image := registry.New(t, ""), registry.Image(t, v1.Config{}, harness.TinyTree(t))
	hub.Push("debian:12", image)
	hub.Push("debian:13", image)
	d := harness.Start(t, "--outbound-hosts", hub.Addr)
	lab := step{script: "export REGISTRY=" + hub.Addr + "\n"}
	runSteps(t, d, append([]step{lab}, readStepsWith(t, "docs/tutorial/run-an-evaluation.md", python)...), 10*time.Minute, []string{"REGISTRY="})
	sandboxes, err := d.Client().CountSandboxes(t.Context(), client.ListSandboxesOptions{})
	if _, gone := d.Client().GetProject(t.Context(), "evals"); sandboxes > 0 || err != nil || !client.IsNotFound(gone) {
		t.Errorf("after the clean-up: %d sandboxes (%v), and the project: %v", sandboxes, err, gone)
	}
}

// pythonExamples returns steps that run the Python programs of examples/, and check that they leave no sandbox.
func pythonExamples(t *testing.T, python string) []step {
	t.Helper()
	const page = "examples/README.md"
	text, err := os.ReadFile(filepath.Join(harness.Root(), page))
	analysis := regexp.MustCompile("(?s)\\$ python (data_analysis.py .*?\n)(.*?)```").FindStringSubmatch(string(text))
	if analysis == nil {
		t.Fatalf("%s does not show data_analysis.py: %v", page, err)
	}
	return []step{
		{page: page, script: fmt.Sprintf("eval \"$(cloister env)\"\ncd %q\nPYTHON=%q\nbefore=$(cloister sandbox ls | wc -l)\n", filepath.Join(harness.Root(), "examples"), python)},
		{page: page, script: `"$PYTHON" ` + analysis[1], output: analysis[2]},
		{page: page, script: `mkfifo ~/url
"$PYTHON" web_preview.py samples/site --minutes 5 >~/url &
read -r url <~/url
curl --fail --silent --show-error --cacert "$SSL_CERT_FILE" "$url" | cmp - samples/site/index.html
kill $!
wait $!
test "$(cloister sandbox ls | wc -l)" -le "$before"
`},
	}
}
