package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
)

// reloadedCommand is the hidden command that a daemon runs to replace itself. Releases start each other's.
const reloadedCommand = "reloaded"

func (dc commands) reloadCommand() *cobra.Command {
	var pid int
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "reload",
		Short: "Apply changed settings or a new binary without interrupting clients",
		Long: "Replace this host's daemon with a process of the installed binary, which reads the settings again.\n\n" +
			"The reload first waits for this host's template builds.\n\n" +
			"The new process inherits the listening sockets. The old one finishes its open connections, for at\n" +
			"most reload-grace. If the new process fails to start, the old one continues, and the exit code is 1.\n" +
			"It is 6 if the daemon cannot reload, for example because it runs in the foreground.",
		Example: "  sudo cloister reload\n" +
			"  sudo systemctl reload cloister   # the unit runs this command",
		Args: command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			dir := dc.Target.DataDir
			if c.Flags().Changed("pid") {
				if dir = datadir.HeldBy(pid); dir == "" {
					return &command.StateError{Err: fmt.Errorf("process %d is not a running daemon", pid)}
				}
			}
			if _, running := datadir.HolderOf(dir); !running && os.Geteuid() == 0 {
				return &command.StateError{Err: fmt.Errorf("no daemon is running on %s: start it with `cloister resume`", dir)}
			}
			switch err := upgrade.Reload(c.Context(), dir, timeout); {
			case errors.Is(err, errdefs.ErrUnsupported):
				return &command.StateError{Err: err}
			case err != nil:
				return fmt.Errorf("not reloaded: %v", err) //nolint:errorlint // the unit and the packages rely on exit code 1
			}
			h, _ := datadir.HolderOf(dir)
			return dc.Print(h, func(w io.Writer) { _, _ = fmt.Fprintf(w, "reloaded: process %d runs version %s\n", h.PID, h.Version) })
		},
	}
	c.Flags().IntVar(&pid, "pid", 0, "select the daemon by its process ID instead of its data directory")
	c.Flags().DurationVar(&timeout, "timeout", upgrade.DefaultTimeout, "how long builds may take to finish, and then the new process to start")
	return c
}

// successorOf returns the function that builds the command with which a daemon replaces itself.
func (dc commands) successorOf(s *settings) func() (*exec.Cmd, error) {
	binary, missing := os.Executable()
	// The successor reads the unit's environment file itself, so that a deleted line takes effect.
	environ := slices.DeleteFunc(slices.Clone(dc.Environ), s.at.IsUnitVariable)
	return func() (*exec.Cmd, error) {
		in, err := dc.invocation(s, nil)
		cmd := exec.Command(binary, reloadedCommand, "--data-dir="+s.DataDir, "--"+daemon.EventsFlag) //nolint:gosec,noctx // the installed binary, which outlives this process
		cmd.Env, cmd.Stdout, cmd.Stderr = slices.Concat(environ, in.Environ), os.Stdout, os.Stderr
		if systemd.Of(context.Background(), os.Getpid()) == "" { // it is detached, and its log may need a rotation or have had one
			if log, err := openLog(s.DataDir); err == nil { // its finalizer closes it
				cmd.Stdout, cmd.Stderr = log, log
			}
		}
		return cmd, errors.Join(missing, err)
	}
}

func (dc commands) reloadedCommand() *cobra.Command {
	c := &cobra.Command{
		Use: reloadedCommand, Short: "Take over from the daemon that has started this process", Hidden: true, Args: command.Exactly(0, "no arguments"),
	}
	c.Flags().Bool(daemon.EventsFlag, false, "mark the daemon as a background process")
	config.Flags(c.Flags())
	c.RunE = func(c *cobra.Command, _ []string) error {
		previous, err := handover.Inherit()
		if err != nil {
			return &command.UsageError{Err: err}
		}
		if err = dc.succeed(c, previous); c.Context().Err() != nil {
			previous.Notify(sd.SdNotifyStopping)
		} else if err != nil {
			previous.Fail(err)
		}
		return err
	}
	return c
}

// succeed runs the roles of the previous daemon, with its flags and the current settings files.
func (dc commands) succeed(c *cobra.Command, previous *handover.Predecessor) error {
	s, err := dc.load(c.Flags(), nil, config.Start.Replace) // startVariable overrides the result
	if err != nil {
		return err
	}
	r, err := daemon.RolesOf(s.Config)
	if err != nil {
		return err
	}
	r.Node = r.Node && (!r.Server || s.start.Command != "server")
	if r.Node && len(s.GPUs) > 0 {
		if _, err := daemon.CheckGPUs(c.Context(), s.Config); errors.Is(err, errdefs.ErrInvalid) { // a broken driver must not prevent an upgrade
			return err
		}
	}
	s.keepLast, s.predecessor = true, previous
	return dc.startForeground(c, s, r, 0)
}

// tryReload reloads the running daemon if that has the result of a new start: its binary has this path, and its flags are the same.
func (dc commands) tryReload(ctx context.Context, s *settings) bool {
	h, held := datadir.HolderOf(s.DataDir)
	theirs, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", h.PID)) // empty without a daemon
	ours, _ := os.Executable()
	if !held || strings.TrimSuffix(theirs, " (deleted)") != ours || !reflect.DeepEqual(s.start, s.last) {
		return false
	}
	if err := upgrade.Reload(ctx, s.DataDir, upgrade.DefaultTimeout); err != nil {
		_, _ = fmt.Fprintf(dc.Err, "warning: the daemon needs a restart: %v\n", err)
		return false
	}
	_, _ = fmt.Fprintln(dc.Err, "reloaded the daemon; its sandboxes and open commands continue")
	return true
}
