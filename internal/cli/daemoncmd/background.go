package daemoncmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// firstExtraFD is the file descriptor of a child's first extra file.
const firstExtraFD = 3

// background describes a start in the background.
type background struct {
	// install installs the systemd service first, and noService overrides it.
	install, noService bool
	// args are the command's arguments other than settings.
	args []string
	// onReady, if set, receives the result of the start.
	onReady func(*daemon.Ready)
}

// invocation is the command line and the additional environment of a daemon.
type invocation struct {
	Args    []string `json:"args"`
	Environ []string `json:"environ"`
	// onReady is that of background.
	onReady func(*daemon.Ready)
}

// invocation passes secrets in the environment, which other users cannot read.
func (dc commands) invocation(s *settings, more []string) (invocation, error) {
	start, err := json.Marshal(s.start)
	if err != nil {
		return invocation{}, err
	}
	flags, _ := command.WithoutSecrets(s.start.Flags) // only for ps: the daemon reads startVariable
	more, secrets := command.WithoutSecrets(more)
	return invocation{
		Args:    slices.Concat([]string{s.start.Command, "--data-dir=" + s.DataDir}, flags, more),
		Environ: append(secrets, startVariable+"="+string(start)),
	}, nil
}

// startBackground starts the daemon under the host's unit if that is in use, or else as a detached process. It returns when the
// daemon is ready or has failed.
func (dc commands) startBackground(ctx context.Context, s *settings, b background) error {
	if h, held := datadir.HolderOf(s.DataDir); held {
		return &command.StateError{Err: fmt.Errorf("data directory %s is in use by process %d since %s; stop it with `cloister down --data-dir %s`, or restart it with --replace",
			s.DataDir, h.PID, h.Since.Local().Format(time.DateTime), s.DataDir)}
	}
	in, err := dc.invocation(s, b.args)
	if err != nil {
		return err
	}
	in.onReady = b.onReady
	if s.at.Unit == config.MainUnit {
		for _, ignored := range (config.Host{}).IgnoredVariables() {
			_, _ = fmt.Fprintf(dc.Err, "warning: %s: %s\n", config.VariablesFile, ignored)
		}
	}
	switch {
	case b.noService:
		if err := s.unit().Remove(ctx); err != nil {
			return err
		}
	case b.install && dc.mayInstall(ctx, s):
		return dc.installAndStart(ctx, s, in)
	case s.unit().InUse(ctx):
		return dc.startUnit(ctx, s.unit(), s.DataDir, in)
	}
	return dc.startDetached(ctx, s.DataDir, in)
}

// startDetached starts the daemon in its own session.
func (dc commands) startDetached(ctx context.Context, dataDir string, in invocation) error {
	log, err := openLog(dataDir)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	began, err := log.Seek(0, io.SeekEnd)
	if err != nil {
		return fmt.Errorf("find the end of the log: %w", err)
	}
	events, theirs, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("create pipe: %w", err)
	}
	defer func() { _ = events.Close() }()
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this binary: %w", err)
	}
	cmd := exec.Command(exe, append(in.Args, "--"+daemon.EventsFlag)...) //nolint:gosec,noctx // our own binary, which outlives this command
	cmd.Env = slices.Concat(dc.Environ, in.Environ)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start daemon: %w", err)
	}
	_ = theirs.Close() // the daemon has its own copy
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })()
	if dc.follow(events, in.onReady) {
		return cmd.Process.Release()
	}
	err = cmd.Wait()
	if ctx.Err() != nil {
		return errInterrupted
	}
	return startFailure(err, log.Name(), began)
}

var errInterrupted = errors.New("interrupted: the daemon was stopped")
