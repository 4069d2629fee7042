package e2e_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// pythonClient is a program of test/python/sdk that works until its input ends.
type pythonClient struct {
	t     *testing.T
	in    io.Closer
	lines chan string
}

func startPython(t *testing.T, env []string, setup string, args ...string) pythonClient {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{"-euc", setup + "\nexec \"$0\" -B \"$@\" 2>&1", harness.Python(t, "sdk")}, args...)...)
	cmd.Dir, cmd.Env = filepath.Join(harness.Root(), "test", "python", "sdk"), append(env, "no_proxy=*", "NO_PROXY=*")
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	c := pythonClient{t, in, make(chan string, 1000)}
	go func() {
		defer close(c.lines)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			c.lines <- lines.Text()
		}
		_ = cmd.Wait() // the last line is the result
	}()
	return c
}

// await reads up to a line, and skips only "round".
func (c pythonClient) await(want string) {
	c.t.Helper()
	line := <-c.lines
	for line == "round" && want != line {
		line = <-c.lines
	}
	if line != want {
		printed := []string{line}
		for more := range c.lines {
			printed = append(printed, more)
		}
		c.t.Fatalf("want %q, but the client printed:\n%s", want, strings.Join(printed, "\n"))
	}
}

// TestPythonJobUnderReloads upgrades and reloads a single host under a job with a quota and waiting creates, which uses TLS. Another
// client keeps commands open throughout, without TLS.
func TestPythonJobUnderReloads(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	settings := filepath.Join(dir, "settings.yaml")
	configure := func(text string) {
		if err := os.WriteFile(settings, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configure("scheduler-strategy: spread")
	installed, _ := harness.Variant(t, t.TempDir(), "a")
	d := harness.New(t, "--config", settings)
	d.Use(installed)
	purgeFlags := d.Flags
	d.Flags = append(d.Flags, "--detach")
	d.Up()
	d.Flags = purgeFlags
	cli := func(args ...string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("%v: exit code %d, %s", args, code, out)
		}
		return out
	}
	cli("project", "create", "evals")
	cli("project", "create-wait", "evals", "10m")
	cli("project", "quota", "evals", "--sandboxes", "2")
	key, keyErr := d.Client().WithProject("evals").CreateKey(t.Context(), client.CreateKeyRequest{Name: "job", Role: "sandboxes"})
	box, err := d.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 600})
	if err = errors.Join(keyErr, err); err != nil {
		t.Fatal(err)
	}
	steady := startPython(t, d.Env(), "", "steady_client.py", box.ID)
	job := startPython(t, d.Env(), `eval "$("$CLOISTER_BINARY" env)"; export E2B_API_KEY=`+key.Secret, "waiting_job.py", "0")
	steady.await("ready")

	for _, step := range []string{"binpack", "b", "round_robin", "c", "sticky"} {
		for len(job.lines) > 0 {
			job.await("round")
		}
		job.await("round")
		harness.Eventually(t, func(ctx context.Context) error {
			if st, err := d.Client().WithProject("evals").GetStatus(ctx); err != nil || st.Waiting == nil {
				return errors.Join(err, errors.New("no create waits"))
			}
			return nil
		})
		check, want := []string{"schedule", "show"}, step
		if len(step) == 1 {
			var next string
			next, want = harness.Variant(t, dir, step)
			cli("upgrade", "--yes", "--to", next)
			check = []string{"status"}
		} else {
			configure(fmt.Sprintln("scheduler-strategy:", step))
			cli("reload")
		}
		if out := cli(check...); !strings.Contains(out, want) {
			t.Errorf("want %s in:\n%s", want, out)
		}
	}
	job.await("round")
	for _, c := range []pythonClient{job, steady} {
		_ = c.in.Close()
		c.await("passed")
	}
}
