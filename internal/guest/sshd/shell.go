package sshd

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/moby/sys/user"
)

// startShell starts the user's shell. A failure becomes the session's output, because a rejected request cannot carry a reason.
func (s *session) startShell(args ...string) {
	start := s.startWithPipes
	if s.terminal != nil {
		start = s.startOnTerminal
	}
	cmd, err := shellCommand(args, s.env)
	if err == nil {
		s.wait, err = start(cmd)
		s.process = cmd.Process
	}
	if err != nil {
		s.wait = func() int { s.report(err); return cannotExecute }
	}
}

// shellCommand returns a login shell if there are no arguments. A command gets none, because output from a profile would corrupt rsync
// and git.
func shellCommand(args, env []string) (*exec.Cmd, error) {
	account, _ := user.CurrentUser() // an image may have no accounts
	for _, shell := range []string{account.Shell, "/bin/bash", "/bin/sh", "bash", "sh"} {
		name := filepath.Base(shell)
		path, err := exec.LookPath(shell)
		if err != nil || name == "nologin" || name == "false" { // images often run as a service account
			continue
		}
		if len(args) == 0 {
			name = "-" + name
		}
		return &exec.Cmd{
			Path: path, Args: append([]string{name}, args...), Env: slices.Concat(inheritedEnv(account.Name), []string{"SHELL=" + path}, env),
			SysProcAttr: &syscall.SysProcAttr{Setsid: true},
		}, nil
	}
	return nil, errors.New("the image has no shell: install bash, or at least sh")
}

// inheritedEnv returns the sandbox's variables. It omits SHLVL, because only a top-level bash reads ~/.bashrc for a command.
func inheritedEnv(account string) []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "SHLVL=") })
	if account == "" {
		return env
	}
	return append([]string{"MAIL=/var/mail/" + account}, env...) // the last value of a name wins
}

// startWithPipes starts a command without a terminal. If the client disconnects, the command's pipes close and it keeps running.
func (s *session) startWithPipes(cmd *exec.Cmd) (wait func() int, err error) {
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	stderr, errErr := cmd.StderrPipe()
	if err := errors.Join(inErr, outErr, errErr); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s.stdout, s.cleanups = stdout, append(s.cleanups, stdout.Close, stderr.Close)
	return func() int {
		go func() {
			_, _ = io.Copy(stdin, s.channel) // the command need not read its input
			_ = stdin.Close()
		}()
		var output sync.WaitGroup
		output.Go(func() { _, _ = io.Copy(s.channel.Stderr(), stderr) })
		_, _ = io.Copy(s.channel, stdout)
		output.Wait()
		return awaitExit(cmd)
	}, nil
}

// awaitExit returns a command's exit code, or the negative number of the signal that killed it.
func awaitExit(cmd *exec.Cmd) int {
	if _ = cmd.Wait(); cmd.ProcessState == nil {
		return cannotExecute
	}
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return -int(status.Signal())
	}
	return cmd.ProcessState.ExitCode()
}
