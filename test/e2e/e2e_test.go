// Package e2e_test drives the real daemon with the official, unmodified npm packages.
package e2e_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// olderClient is imported before a test file to select the SDK version for Node 20. olderFiles are the test files that also run with it.
// They cover the most common calls.
const olderClient = "./e2b-2.51.mjs"

var olderFiles = []string{"commands", "files", "pause", "sandbox"}

// TestSDK runs every file in sdk/ against one daemon, with Node's test runner and the newest SDK. Some files also run with an older SDK.
func TestSDK(t *testing.T) {
	t.Parallel()
	_, here, env := startForSDK(t)
	files, err := filepath.Glob(filepath.Join(here, "sdk", "*.test.mjs"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no test files: %v", err)
	}
	run := func(name string, args ...string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // they spend half of their time waiting
			runNode(t, here, env, args...)
		})
	}
	for _, file := range files {
		run(filepath.Base(file), file)
	}
	for _, name := range olderFiles {
		file := filepath.Join("sdk", name+".test.mjs")
		run(name+" with the older client", "--import", olderClient, file)
	}
}

// TestSDKOnContainers runs the files that need no saved memory in a project whose engine is container.
func TestSDKOnContainers(t *testing.T) {
	t.Parallel()
	// These expect that free shows the limit, that processes survive a pause, gVisor's allocator settings, or the name of a killed process.
	const others = "--test-skip-pattern=has the requested size|private ports require|malloc retains|the OOM killer"
	d, here, env := startForSDK(t, harness.ContainerFlags()...)
	if _, err := d.Client().UpdateProject(t.Context(), "default", client.UpdateProjectRequest{Engine: new("container"), ConvertSaves: new(true)}); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"commands", "files", "interpreter", "network", "sandbox", "secret", "shell", "volume"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runNode(t, here, env, others, filepath.Join("sdk", name+".test.mjs"))
		})
	}
}

// startForSDK starts a daemon, and returns the directory and the environment for Node.js.
func startForSDK(t *testing.T, flags ...string) (d *harness.Daemon, here string, env []string) {
	t.Helper()
	flags = append(flags, harness.Debian, "--pool-min", "1", "--pool-max", "8", "--outbound-hosts", "127.0.0.1,localhost") // filling pools for templates that live for seconds would take most of the time
	d = harness.Start(t, flags...)
	d.SetCPUWeight(5)
	createSmallTemplate(t, d)
	here = filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, here)
	key, err := d.Client().CreateKey(t.Context(), client.CreateKeyRequest{Name: "sdk", Role: "sandboxes"}) // the least privileged role that suffices
	if err != nil {
		t.Fatal(err)
	}
	return d, here, slices.Concat(d.Env(), registries(t), []string{"E2B_API_KEY=" + key.Secret})
}

// createSmallTemplate creates the template `small`. A build copies and hashes its parent's image, so builds that do not need Debian use it.
func createSmallTemplate(t *testing.T, d *harness.Daemon) {
	t.Helper()
	tree := harness.TinyTree(t, strings.Fields("awk chown cp dirname free grep mount nproc pgrep rmdir seq stat touch umount whoami")...)
	if out, code := d.CLI(t.Context(), "template", "create", "small", "--from", "dir:"+tree); code != 0 {
		t.Fatalf("create the template small: exit code %d: %s", code, out)
	}
}

// runNode runs test files with the Node.js from the npm packages, because the host's version may be too old for the newest SDK.
func runNode(t *testing.T, dir string, env []string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 14*time.Minute)
	defer cancel()
	programs := filepath.Join(dir, "node_modules", ".bin")
	cmd := exec.CommandContext(ctx, filepath.Join(programs, "node"), append([]string{"--test", "--test-concurrency=1", "--test-reporter=spec"}, args...)...)
	cmd.Dir = dir
	cmd.Env = append(slices.Clip(env), "PATH="+programs+":"+os.Getenv("PATH"))                    //nolint:forbidigo // The host's tools come last.
	cmd.Env = append(cmd.Env, "NODE_COMPILE_CACHE="+filepath.Join(dir, "node_modules", ".cache")) // tests start E2B's CLI many times
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}
