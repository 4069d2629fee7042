// Package ssh_test connects to sandboxes with OpenSSH's clients, rsync, git, Paramiko and Ansible.
package ssh_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// scriptTimeout ends a script that hangs.
const scriptTimeout = 5 * time.Minute

// workstation runs a user's scripts in the network namespace of the server. $ID is a sandbox, and $BOX its host name.
type workstation struct {
	*harness.Cluster

	dir string
	env []string
	id  string
}

func newWorkstation(tb testing.TB, shape harness.Shape) workstation {
	tb.Helper()
	harness.NeedRoot(tb)
	tree, dir := harness.TinyTree(tb, "rsync", "git", "git-upload-pack", "git-receive-pack", "scp", "ssh-add", "stty", "yes", "id", "env", "/usr/bin/python3"), tb.TempDir()
	addPython(tb, tree)
	peer := filepath.Join(tree, "bin", "peer")
	must(tb, os.Rename(filepath.Join(harness.Tree(tb, "testdata/peer"), "bin", "peer"), peer))
	must(tb, os.Symlink(peer, filepath.Join(dir, "peer")))
	must(tb, os.Symlink(harness.Binary(tb), filepath.Join(dir, "cloister")))
	for _, name := range []string{"ssh", "scp", "sftp"} { // they ignore $HOME
		path, err := exec.LookPath(name)
		must(tb, err)
		must(tb, os.WriteFile(filepath.Join(dir, name), fmt.Appendf(nil, "#!/bin/sh\nexec %s -F \"$HOME/config\" \"$@\"\n", path), 0o700))
	}
	shape.Tree = tree
	w := workstation{Cluster: harness.NewCluster(tb, shape), dir: dir}
	w.env = []string{"PATH=" + dir + ":/usr/bin:/bin", "HOME=" + dir, "SHELL=/bin/sh", "TERM=xterm", "CLOISTER_DATA_DIR=" + w.Server.DataDir()}
	w.run(tb, "cloister ssh-config >config; head -c 5000000 /dev/urandom >data") // more than an SSH window
	return w
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func (w workstation) with(env ...string) workstation {
	w.env = slices.Concat(w.env, env)
	return w
}

// create returns the workstation with a new sandbox.
func (w workstation) create(tb testing.TB, flags string) workstation {
	tb.Helper()
	w.id = w.run(tb, "cloister sandbox create --timeout 1h "+flags)
	tb.Cleanup(func() { _ = w.Client().KillSandbox(context.Background(), w.id) })
	return w.with("ID="+w.id, "BOX="+w.id+".cloister")
}

func (w workstation) command(tb testing.TB, script string) *exec.Cmd {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), scriptTimeout)
	tb.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "nsenter", "--net="+w.Server.Namespace(), "bash", "--norc", "-ec", script)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = w.dir, w.env, &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// run returns the standard output of a script that must succeed.
func (w workstation) run(tb testing.TB, script string) string {
	tb.Helper()
	var stderr strings.Builder
	cmd := w.command(tb, script)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		tb.Fatalf("%s: %v\n%.2000s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

func (w workstation) want(tb testing.TB, script, want string) {
	tb.Helper()
	if got := w.run(tb, script); got != want {
		tb.Errorf("%s: %.2000q; want %q", script, got, want)
	}
}

func (w workstation) fails(tb testing.TB, script, want string) {
	tb.Helper()
	if out, err := w.command(tb, script).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		tb.Errorf("%s: %v, %q; want an error with %q", script, err, out, want)
	}
}

// job is a script that runs until it exits or its test ends.
type job struct {
	*exec.Cmd

	input  io.Writer
	output *bufio.Scanner
}

// start starts a script, and waits until it prints ready.
func (w workstation) start(tb testing.TB, script, ready string) job {
	tb.Helper()
	cmd := w.command(tb, "exec 2>&1; "+script)
	input, err := cmd.StdinPipe()
	must(tb, err)
	output, err := cmd.StdoutPipe()
	must(tb, err)
	must(tb, cmd.Start())
	tb.Cleanup(func() { _ = cmd.Wait() })
	j := job{cmd, input, bufio.NewScanner(output)}
	j.await(tb, ready)
	return j
}

func (j job) await(tb testing.TB, want string) {
	tb.Helper()
	var seen []string
	for j.output.Scan() {
		if seen = append(seen, j.output.Text()); strings.Contains(j.output.Text(), want) {
			return
		}
	}
	tb.Fatalf("%s printed %q; want %q", j.Cmd, seen, want)
}

func (j job) send(tb testing.TB, text string) {
	tb.Helper()
	_, err := io.WriteString(j.input, text)
	must(tb, err)
}

func (j job) exits(tb testing.TB, want int) {
	tb.Helper()
	if err := j.Wait(); j.ProcessState.ExitCode() != want {
		tb.Errorf("%s: %v; want exit code %d", j.Cmd, err, want)
	}
}
