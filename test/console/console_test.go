// Package console_test drives the web console of a real cluster with a browser.
package console_test

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	// Benchmarks use the full browser. Tests use the headless shell, because browser windows cost more than the pages in them.
	browser = "/usr/bin/chromium"
	shell   = "/usr/bin/chromium-headless-shell"
	timeout = 12 * time.Minute
	// controlAddr is the address on the server's host at which the Playwright tests stop and start the server.
	controlAddr = "127.0.0.1:3900"
	// providerPort is the port of the test OIDC provider.
	providerPort = "3901"
)

// TestConsole runs the Playwright tests in pages/ against a two-node cluster. Environment variables:
//
//   - CONSOLE_ONLY=TEXT runs only the tests whose title matches TEXT.
//   - CONSOLE_CHROMIUM=FILE uses another browser binary.
//   - CONSOLE_KEEP=FILE runs no tests. It writes the cluster's addresses to FILE and leaves the cluster running until FILE is deleted.
func TestConsole(t *testing.T) {
	here := filepath.Join(harness.Root(), "test", "console")
	figures := os.Getenv("CONSOLE_FIGURES") != ""           //nolint:forbidigo // a switch of this test
	program := cmp.Or(os.Getenv("CONSOLE_CHROMIUM"), shell) //nolint:forbidigo // likewise
	if figures {
		program = browser
	}
	if _, err := os.Stat(program); err != nil {
		t.Fatalf("%v: `make test-integration` installs it", err)
	}
	harness.InstallPackages(t, here)
	harness.InstallPackages(t, provider())
	hostDir := t.TempDir()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Nodes: 1, Flags: []string{
		"--pool-min", "1", "--pool-max", "2", "--node-down-after", "8s", "--host-paths", hostDir,
		"--oidc-issuer", "http://127.0.0.1:" + providerPort, "--oidc-client-id", "cloister", "--oidc-roles", "staff=member@course",
	}})
	at := c.Server // benchmarks run over the server's loopback
	if !figures {
		at = laptop(t, c)
	}
	seed(t, c)
	serveControl(t, c)
	runProvider(t, c)
	env := []string{
		"CONSOLE_URL=http://127.0.0.1:3000/console/", "CONSOLE_CONTROL=http://" + controlAddr, "CONSOLE_LINK=" + invite(t, c, "ada"),
		"CONSOLE_OTHER_LINK=" + invite(t, c, "bob"), "CONSOLE_CHROMIUM=" + program, "CONSOLE_STATE=" + t.TempDir(), "CONSOLE_HOST_DIR=" + hostDir,
	}
	if keep := os.Getenv("CONSOLE_KEEP"); keep != "" { //nolint:forbidigo // a switch of this test
		waitForRemoval(t, c, keep, env)
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	args := append(env, "node", "node_modules/@playwright/test/cli.js", "test")
	if only := os.Getenv("CONSOLE_ONLY"); only != "" { //nolint:forbidigo // likewise
		args = append(args, "--grep", only)
	}
	out, code := at.Run(ctx, "env", args...)
	if code != 0 {
		t.Fatalf("exit code %d\n%s", code, out)
	}
	t.Logf("%s", out)
}

// invite returns a user's invite link, rewritten to the server's loopback address.
func invite(t *testing.T, c *harness.Cluster, name string) string {
	t.Helper()
	made, err := c.Client().InviteUser(t.Context(), name, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, secret, _ := strings.Cut(made.Link, "#")
	return "http://127.0.0.1:3000/welcome#" + secret
}

// seed creates the test data: users, a project, running and paused sandboxes, and a VM.
func seed(t *testing.T, c *harness.Cluster) {
	t.Helper()
	for _, command := range []string{
		"project create course --description Winter", "user create ada --role admin", "user create bob --role member --project course",
		"network create lab", "volume create results --size 1GiB", "key create ci --role sandboxes",
		"sandbox create --network lab --name db --timeout 2h -m user=ada -m job=db", "sandbox create --network lab --name web --timeout 2h -m user=ada -m job=web",
		"image add small " + smallDisk(t), "vm create desk --node server --image small --memory 64MiB --disk 64MiB",
	} {
		if out, code := c.Server.CLI(t.Context(), strings.Fields(command)...); code != 0 {
			t.Fatalf("cloister %s: exit code %d: %s", command, code, out)
		}
	}
	api := c.Client()
	for _, metadata := range []map[string]string{
		{"user": "ada", "job": "train"},
		{"user": "bob"},
		{"job": "<b>report</b>"},
		{"user": "ada", "job": "crawl"},
		{"user": "grace", "job": "review"},
		{"user": "grace", "job": "tests"},
		{"user": "ada", "job": "index"},
	} {
		s, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 7200, Metadata: metadata})
		if err == nil && metadata["job"] == "" {
			_, err = api.PauseSandbox(t.Context(), s.ID, "")
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// smallDisk writes a disk image whose boot sector echoes the input of the serial console.
func smallDisk(t *testing.T) string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(harness.Root(), "internal", "node", "vmm", "testdata", "guest.bin"))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "disk.raw")
	if err := os.WriteFile(path, append(raw, make([]byte, 1<<20-len(raw))...), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// serveControl serves the endpoints with which the Playwright tests stop and start the server.
func serveControl(t *testing.T, c *harness.Cluster) {
	t.Helper()
	l, err := c.Server.Listen(t.Context(), controlAddr)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /stop", func(http.ResponseWriter, *http.Request) { c.Server.Signal(syscall.SIGTERM) })
	mux.HandleFunc("POST /start", func(http.ResponseWriter, *http.Request) { c.Server.Again() })
	server := &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(l) }() // returns when the cleanup closes the server
	t.Cleanup(func() { _ = server.Close() })
}

func provider() string { return filepath.Join(harness.Root(), "test", "oidc") }

// runProvider runs an OIDC provider on the server's host until the test ends.
func runProvider(t *testing.T, c *harness.Cluster) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Server.Run(ctx, "env", "PORT="+providerPort, "GROUPS=staff", "node", filepath.Join(provider(), "provider.mjs"))
	}()
	t.Cleanup(func() { cancel(); <-done })
}

// waitForRemoval writes the cluster's environment to file and blocks until the file is deleted.
func waitForRemoval(t *testing.T, c *harness.Cluster, file string, env []string) {
	t.Helper()
	text := strings.Join(append(env, "CONSOLE_DATA="+c.Server.DataDir()), "\n") + "\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for range tick.C {
		if _, err := os.Stat(file); err != nil {
			return
		}
	}
}
