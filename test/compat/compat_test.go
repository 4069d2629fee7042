// Package compat_test runs the clients of the last release against a daemon of this version.
package compat_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// mixedBinary returns a program that starts and stops the daemon with this version, and is the last release's CLI otherwise.
func mixedBinary(t *testing.T) string {
	t.Helper()
	harness.NeedRoot(t)
	program := filepath.Join(t.TempDir(), "cloister")
	script := fmt.Sprintf("#!/bin/sh\ncase $1 in up | down) exec %q \"$@\" ;; esac\nexec %q \"$@\"\n", harness.Binary(t), harness.Release(t, harness.LastRelease()))
	if err := os.WriteFile(program, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	return program
}

// applyUpgradeSteps makes the tests in a release's source tree follow the changelog after they start a daemon. Those of 0.6 expect E2B's
// mode for image names.
func applyUpgradeSteps(t *testing.T, tree string) {
	t.Helper()
	const start, step = "\td.Up()\n", `d.CLI(tb.Context(), "project", "image-mode", "default", "e2b")` + "\n"
	file := filepath.Join(tree, "test", "harness", "harness.go")
	text, err := os.ReadFile(file)
	if err != nil || strings.Count(string(text), start) != 1 {
		t.Fatalf("%s does not start a daemon once: %v", file, err)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(string(text), start, start+step, 1)), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestReleasedSDKTests runs the release's own end-to-end tests, with its SDK versions, its Go client, its CLI and its tutorial.
func TestReleasedSDKTests(t *testing.T) {
	tests := []string{"TestSDK", "TestSDKWithDomainOnly", "TestMCPServer", "TestSandboxTutorial"}
	program, tree := mixedBinary(t), harness.ReleaseSource(t, harness.LastRelease())
	applyUpgradeSteps(t, tree)
	for _, name := range tests {
		t.Run(name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "go", "test", "-v", "-vet=off", "-count=1", "-timeout=15m", "-run=^"+name+"$", "./test/e2e")
			cmd.Dir = tree
			cmd.Env = append(cmd.Environ(), "TEST_BINARY="+program, "TEST_PROGRAMS=")
			out, err := cmd.CombinedOutput()
			if err != nil || !strings.Contains(string(out), "--- PASS: "+name+" ") || strings.Contains(string(out), "--- SKIP") {
				t.Errorf("the release's test did not pass: %v\n%s", err, out)
			}
		})
	}
}

// TestReleasedCLI manages each kind of object of a single host with the release's CLI.
func TestReleasedCLI(t *testing.T) {
	d := harness.New(t)
	d.Use(mixedBinary(t))
	d.Up()
	running, err := os.Stat(fmt.Sprintf("/proc/%d/exe", d.PID()))
	if current, _ := os.Stat(harness.Binary(t)); err != nil || !os.SameFile(running, current) {
		t.Fatalf("the daemon does not run %s: %v", harness.Binary(t), err)
	}
	run := func(command, want string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), strings.Fields(command)...)
		if code != 0 || !strings.Contains(out, want) {
			t.Fatalf("cloister %s: exit code %d, output %q; want %q", command, code, out, want)
		}
		return strings.TrimSpace(out)
	}
	for _, kind := range []string{"project", "user", "key", "network", "volume"} {
		run(kind+" create sample", "")
		run(kind+" ls", "sample")
	}
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte("content of a sample file"), 0o644); err != nil {
		t.Fatal(err)
	}
	run("volume cp "+file+" sample:/file", "")
	mounter := run("sandbox create --volume sample:/data --network sample", "")
	run("sandbox exec -u root "+mounter+" -- cat /data/file", "content")

	id := run("sandbox create", "")
	run("sandbox cp "+file+" "+id+":/tmp/file", "")
	run("sandbox pause "+id, "")
	run("sandbox ls", "paused")
	run("sandbox resume "+id, "")
	run("sandbox snapshot "+id+" --name saved", "")
	for _, box := range []string{run("sandbox fork "+id, ""), run("sandbox create -t saved", ""), id} {
		run("sandbox exec "+box+" -- cat /tmp/file", "content")
		run("sandbox kill "+box, "")
	}
	for command, want := range map[string]string{
		"status": "version", "node ls": "ready", "template ls": "base", "snapshot ls": "saved", "events": mounter, "audit ls": "sample",
		"audit verify": "", "storage-class ls": "local", "vm ls -o json": "[]", "image ls -o json": "[]", "workshop ls -o json": "[]",
		"secret ls -o json": "[]", "webhook ls -o json": "[]",
	} {
		run(command, want)
	}
	run("backup create "+t.TempDir()+"/ --backup-passphrase-file "+file, "created")
	run("sandbox kill "+mounter, "")
	run("snapshot rm saved", "")
	run("volume rm sample", "")
	if _, code := d.CLI(t.Context(), "volume", "rm", "sample"); code != 3 {
		t.Errorf("delete a deleted volume: exit code %d, want 3", code)
	}
}
