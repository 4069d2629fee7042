package daemoncmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer/host"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// startFlags are the flags of the commands that start a daemon.
type startFlags struct {
	detach, replace, reload bool
	// service installs the systemd service, and noService opts out of it.
	service, noService bool
	envFile            string
	// events is the value of daemon.EventsFlag, or 0.
	events int
}

func (f *startFlags) register(c *cobra.Command) {
	c.Flags().BoolVarP(&f.detach, "detach", "d", false, "run in the background, under this host's systemd service if it is enabled, and return when ready")
	c.Flags().IntVar(&f.events, daemon.EventsFlag, 0, "write start events to this file descriptor")
	events := c.Flags().Lookup(daemon.EventsFlag)
	events.Hidden, events.NoOptDefVal = true, strconv.Itoa(firstExtraFD)
	config.Flags(c.Flags())
}

func (f *startFlags) registerNoService(c *cobra.Command) {
	c.Flags().BoolVar(&f.noService, "no-service", false, "with --detach: do not install a systemd service, and disable an existing one")
}

// registerService needs the flag of registerNoService.
func (f *startFlags) registerService(c *cobra.Command) {
	c.Flags().BoolVar(&f.service, "service", false, "install this binary and a systemd service, which starts at boot, and restart the daemon under it")
	c.MarkFlagsMutuallyExclusive("service", "no-service")
}

func (f *startFlags) registerEnvFile(c *cobra.Command) {
	c.Flags().StringVar(&f.envFile, "env-file", "", "read address, range and server from an env `file`, and restart a running daemon; --detach also installs a systemd service")
	f.registerNoService(c)
}

// RunsRoles makes c start a daemon with fixed roles, and adds the flags for that.
func RunsRoles(a *command.App, c *cobra.Command, roles daemon.Roles) *cobra.Command {
	return commands{a}.starts(c, &startFlags{}, func(*config.Config) (daemon.Roles, error) { return roles, nil })
}

// starts makes c run the roles of this host, in the foreground or in the background.
func (dc commands) starts(c *cobra.Command, f *startFlags, roles func(*config.Config) (daemon.Roles, error)) *cobra.Command {
	f.register(c)
	c.Flags().BoolVar(&f.replace, "replace", false, "first stop the daemon that is using the data directory; its sandboxes keep running")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if f.service {
			f.detach, f.replace = true, true
		}
		s, _, err := dc.loadForStart(c, f, false)
		if err != nil {
			return err
		}
		return dc.start(c, f, s, roles)
	}
	return c
}

func (dc commands) start(c *cobra.Command, f *startFlags, s *settings, roles func(*config.Config) (daemon.Roles, error)) error {
	ctx := c.Context()
	if f.events == 0 {
		s.start.Command = c.Name()
		if c.Name() == "run" || c.Name() == "up" && f.detach && f.envFile == "" && len(s.given.Flags) == 0 && (f.service || s.unit().InUse(ctx)) {
			s.start.Command, roles = s.lastCommand(), s.lastRoles
		}
	}
	r, err := roles(s.Config)
	if err != nil {
		return err
	}
	if err := r.Check(s.Config); err != nil {
		return &command.UsageError{Err: err}
	}
	if err := needRoot(c, r); err != nil {
		return err
	}
	if err := checkGPUFlag(c, f, s); err != nil {
		return err
	}
	if f.service {
		if err := dc.checkService(ctx, s); err != nil {
			return err
		}
	}
	if f.reload && f.detach && !f.service && !f.noService && dc.tryReload(ctx, s) {
		return nil
	}
	if f.replace || f.envFile != "" {
		if _, err := stop(ctx, s, daemon.StopTimeout(s.Config)); err != nil {
			return err
		}
	}
	if f.detach {
		return dc.detach(c, f, s)
	}
	return dc.startForeground(c, s, r, f.events)
}

// checkGPUFlag rejects a background start with unusable GPUs in --gpus. The daemon would start without them, and only log why.
func checkGPUFlag(c *cobra.Command, f *startFlags, s *settings) (err error) {
	if f.detach && c.Flags().Changed("gpus") && len(s.GPUs) > 0 {
		_, err = daemon.CheckGPUs(c.Context(), s.Config)
	}
	return err
}

// detach starts the daemon in the background. Only `up` fails without a template: the installer and a restore use `run`, and add the templates
// later.
func (dc commands) detach(c *cobra.Command, f *startFlags, s *settings) error {
	unusable := false
	err := dc.startBackground(c.Context(), s, background{
		install: f.service || f.envFile != "", noService: f.noService, onReady: func(r *daemon.Ready) { unusable = r.Unusable },
	})
	if err != nil || !unusable || c.Name() != "up" {
		return err
	}
	return &command.StateError{Err: errors.New("the daemon is running, but has no template: correct base-sources, or import a bundle; " +
		"pass --try-sandbox=false to accept such a start")}
}

// needRoot fails early if the roles require root and the process is not root.
func needRoot(c *cobra.Command, r daemon.Roles) error {
	if os.Geteuid() == 0 || !r.Node {
		return nil
	}
	return fmt.Errorf("`%s` creates network namespaces and cgroups: run it as root (sudo %s)", c.CommandPath(), c.CommandPath())
}

// startForeground runs the roles in this process until it is stopped. events is the file descriptor for start events, or 0.
func (dc commands) startForeground(c *cobra.Command, s *settings, r daemon.Roles, events int) error {
	systemd.AbortOnCrash(dc.Environ)
	notify := dc.showStart(command.NewProgress(dc.Err))
	if s.predecessor != nil {
		notify = func(daemon.Event) {} // the banner is not for the log
	}
	if events != 0 {
		syscall.CloseOnExec(events)
		notify = sendEvents(os.NewFile(uintptr(events), "start events"))
	}
	dc.resumeUpgrade(s.DataDir)
	if err := host.UpdateUnit(c.Context()); err != nil { // an upgrade runs the old version's code until this start
		_, _ = fmt.Fprintf(dc.Err, "warning: cannot update the systemd unit: %v\n", err)
	}
	err := daemon.Run(c.Context(), s.Config, daemon.Options{
		Roles: r, InPod: s.inPod, Version: dc.Version, LogTo: dc.Err, Notify: func(e daemon.Event) {
			if e.Ready != nil {
				if err := s.saveStart(); err != nil {
					e.Message = err.Error()
				}
			}
			if s.inPod && r.Server {
				e.Ready = nil
			}
			notify(e)
		},
		Reload:    func() (*config.Config, error) { return s.at.Load(s.start, dc.Environ) },
		Successor: dc.successorOf(s), Predecessor: s.predecessor,
	})
	if errors.Is(err, store.ErrRemoved) {
		return &command.UsageError{Err: err} // systemd does not retry this exit code
	}
	return err
}

// resumeUpgrade continues an interrupted upgrade of this host. A failure does not prevent the start.
func (dc commands) resumeUpgrade(dataDir string) {
	if err := upgrade.ResumeJob(dataDir, dc.Version); err != nil {
		_, _ = fmt.Fprintf(dc.Err, "warning: cannot resume the interrupted upgrade: %v\n", err)
	}
}

// sendEvents returns a function that sends start events to the waiting command, which may exit at any time.
func sendEvents(pipe *os.File) func(daemon.Event) {
	enc := json.NewEncoder(pipe)
	return func(e daemon.Event) {
		_ = enc.Encode(e) // fails only if the reader has exited
		if e.Ready != nil {
			_ = pipe.Close()
		}
	}
}

// showStart returns a function that prints start events.
func (dc commands) showStart(show *command.Progress) func(daemon.Event) {
	return func(e daemon.Event) {
		if e.Step != "" {
			show.Announce(e.Step, e.Fraction)
		}
		for _, line := range []string{e.Message, e.Waits} {
			if line != "" {
				show.Line(line)
			}
		}
		if e.Ready != nil {
			show.End()
			dc.banner(e.Ready)
		}
	}
}

// follow prints the daemon's start events. It reports whether the daemon became ready, or is waiting for other hosts.
func (dc commands) follow(events io.Reader, onReady func(*daemon.Ready)) bool {
	progress := command.NewProgress(dc.Err)
	defer progress.End()
	show, received := dc.showStart(progress), make(chan daemon.Event)
	isLast := func(e daemon.Event) bool { return e.Ready != nil || e.Waits != "" }
	go func() {
		defer close(received)
		for dec, last := json.NewDecoder(events), false; !last; {
			var e daemon.Event
			if dec.Decode(&e) != nil {
				return
			}
			received <- e
			last = isLast(e)
		}
	}()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case e, open := <-received:
			if e.Ready != nil && onReady != nil {
				onReady(e.Ready)
			}
			if show(e); !open || isLast(e) {
				return open
			}
		case <-tick.C:
			progress.Tick()
		}
	}
}
