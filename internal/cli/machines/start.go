package machines

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/config"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/datadir"
)

// eventsFD is where a detached daemon writes its start-up events, as JSON lines, until it is ready.
const eventsFD = 3

// eventsFlag tells a detached daemon that eventsFD is open. It is for this program's own use.
const eventsFlag = "start-events"

// starts makes c run the roles of this machine, in the foreground or detached. roles says which, or why not.
func (mc machineCommands) starts(c *cobra.Command, roles func(*config.Config) (daemon.Roles, error)) *cobra.Command {
	var detach, replace, events bool
	detachFlag(c, &detach)
	c.Flags().BoolVar(&replace, "replace", false, "stop the daemon that runs on the data directory first; its sandboxes go on")
	c.Flags().BoolVar(&events, eventsFlag, false, "write start-up events to file descriptor 3")
	_ = c.Flags().MarkHidden(eventsFlag) // the flag exists: it was made on the line before
	config.Flags(c.Flags())
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, err := config.Load(c.Flags(), mc.Environ)
		if err != nil {
			return &command.UsageError{Err: err}
		}
		r, err := roles(cfg)
		if err != nil {
			return err
		}
		if err := r.Check(cfg); err != nil {
			return &command.UsageError{Err: err}
		}
		if err := needRoot(c, r); err != nil {
			return err
		}
		if replace && !events {
			if _, err := stopDaemon(c.Context(), cfg.DataDir, cfg.ShutdownGrace+stopTime); err != nil {
				return err
			}
		}
		if detach && !events {
			return mc.startDetached(c.Context(), cfg, detachedArgs(mc.Args))
		}
		return mc.startHere(c, cfg, r, events)
	}
	return c
}

// stopTime is what a daemon may take to stop beside the requests that it lets finish.
const stopTime = 20 * time.Second

func detachFlag(c *cobra.Command, at *bool) {
	c.Flags().BoolVarP(at, "detach", "d", false, "return once ready and go on in the background; its log is in the data directory")
}

// needRoot refuses what only root can do before anything was made.
func needRoot(c *cobra.Command, r daemon.Roles) error {
	if os.Geteuid() == 0 || !r.Node {
		return nil
	}
	return fmt.Errorf("`%s` makes network namespaces and cgroups: run it as root (sudo %s)", c.CommandPath(), c.CommandPath())
}

// startHere runs the roles until it is told to stop. events says that somebody reads eventsFD.
func (mc machineCommands) startHere(c *cobra.Command, cfg *config.Config, r daemon.Roles, events bool) error {
	show := mc.showStart
	if events {
		pipe := os.NewFile(eventsFD, "start events")
		syscall.CloseOnExec(eventsFD)
		show = func() func(daemon.Event) { return sendEvents(pipe) }
	}
	tell := show()
	return daemon.Run(c.Context(), cfg, daemon.Options{
		Roles: r, Version: mc.Version, LogTo: mc.Err, Notify: func(e daemon.Event) {
			if e.Ready != nil {
				if err := rememberStart(c, cfg, r); err != nil {
					e.Message = err.Error()
				}
			}
			tell(e)
		},
		Reload: func() (*config.Config, error) { return config.Load(c.Flags(), mc.Environ) },
	})
}

// sendEvents writes events for the process that waits for the daemon; that one may go away at any time.
func sendEvents(pipe *os.File) func(daemon.Event) {
	enc := json.NewEncoder(pipe)
	return func(e daemon.Event) {
		_ = enc.Encode(e) // nobody reads any more: nothing to tell
		if e.Ready != nil {
			_ = pipe.Close()
		}
	}
}

// showStart renders start-up events for a person.
func (mc machineCommands) showStart() func(daemon.Event) {
	show := command.NewProgress(mc.Err)
	return func(e daemon.Event) {
		if e.Step != "" {
			show.Update(e.Step, e.Fraction)
		}
		for _, line := range []string{e.Message, e.Waits} {
			if line != "" {
				show.Line(line)
			}
		}
		if e.Ready != nil {
			show.End()
			mc.banner(e.Ready)
		}
	}
}

// startDetached starts the daemon by these arguments in a session of its own, and waits until it is ready or has failed.
func (mc machineCommands) startDetached(ctx context.Context, cfg *config.Config, args []string) error {
	if h, held := datadir.HolderOf(cfg.DataDir); held {
		return &command.StateError{Err: fmt.Errorf("data directory %s is in use by process %d since %s; `cloister down --data-dir %s` stops it, and --replace starts anew",
			cfg.DataDir, h.PID, h.Since.Local().Format(time.DateTime), cfg.DataDir)}
	}
	log, err := openLog(cfg.DataDir)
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
		return fmt.Errorf("make pipe: %w", err)
	}
	defer func() { _ = events.Close() }()
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	args, secrets := command.WithoutSecrets(args)
	cmd := exec.Command(exe, args...) //nolint:gosec,noctx // this program itself; it outlives this command
	cmd.Env = append(slices.Clip(mc.Environ), secrets...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start daemon: %w", err)
	}
	_ = theirs.Close() // ours; the daemon holds its own
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })
	defer stop()
	if mc.follow(events) {
		return cmd.Process.Release()
	}
	err = cmd.Wait()
	if ctx.Err() != nil {
		return errors.New("interrupted: the daemon was stopped again")
	}
	return startFailure(err, log.Name(), began)
}

// detachedArgs are this call's arguments for the daemon that it starts.
func detachedArgs(args []string) []string {
	out := slices.DeleteFunc(slices.Clone(args), func(s string) bool {
		return s == "--detach" || s == "-d" || strings.HasPrefix(s, "--detach=")
	})
	return append(out, "--"+eventsFlag)
}

// settingArgs are the settings that c was given by flags, for another command that takes the same ones.
func settingArgs(c *cobra.Command) []string {
	known := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	config.Flags(known)
	var out []string
	c.Flags().Visit(func(f *pflag.Flag) {
		if known.Lookup(f.Name) == nil && f.Name != "output" {
			return
		}
		value := f.Value.String()
		if list, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(list.GetSlice(), ",")
		}
		out = append(out, "--"+f.Name+"="+value)
	})
	return out
}

// follow shows the daemon's events and reports whether it became ready, or waits for other machines in the background.
func (mc machineCommands) follow(events io.Reader) bool {
	show := mc.showStart()
	for dec := json.NewDecoder(events); ; {
		var e daemon.Event
		if dec.Decode(&e) != nil {
			return false
		}
		show(e)
		if e.Ready != nil || e.Waits != "" {
			return true
		}
	}
}
