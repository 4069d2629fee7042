package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// forecastTimeout keeps a daemon that hangs from delaying its stop.
const forecastTimeout = 3 * time.Second

// stopAndWarn stops the daemon, and names the guests that a reboot would then lose.
func (dc commands) stopAndWarn(ctx context.Context, s *settings, wait time.Duration) error {
	api := client.NewLocal(datadir.SocketPath(s.DataDir))
	asking, cancel := context.WithTimeout(ctx, min(wait, forecastTimeout))
	running, _ := api.GetShutdown(asking) // only a running node responds
	cancel()
	api.Close()
	if err := dc.stopAndReport(ctx, s, wait, "sandboxes keep running"); err != nil {
		return err
	}
	if running.Sandboxes+running.VMs > 0 && datadir.LastWatch(s.DataDir) != datadir.WatchDeferred {
		_, _ = fmt.Fprintf(dc.Err, "warning: a reboot now loses the state of %s; `%s` saves it\n", countGuests(&running, "running "), commandLine("down --save", s.DataDir))
	}
	return nil
}

func (dc commands) stopAndReport(ctx context.Context, s *settings, wait time.Duration, guests string) error {
	stopped, err := stop(ctx, s, wait)
	switch {
	case err != nil:
	case stopped == "":
		_, _ = fmt.Fprintf(dc.Err, "no daemon runs on %s\n", s.DataDir)
	default:
		_, _ = fmt.Fprintf(dc.Err, "stopped %s; %s\n", stopped, guests)
	}
	return err
}

// saveAndStop saves the guests as for a reboot, and stops the daemon.
func (dc commands) saveAndStop(c *cobra.Command, s *settings, wait time.Duration) error {
	ctx := c.Context()
	_, runs := datadir.HolderOf(s.DataDir)
	if last := datadir.LastWatch(s.DataDir); !runs && last != "" && last != datadir.WatchSaving {
		if err := dc.startToSave(c); err != nil {
			return fmt.Errorf("start the daemon to save its sandboxes: %w", err)
		}
	}
	if h, runs := datadir.HolderOf(s.DataDir); !runs || h.Node == "" {
		return dc.stopAndReport(ctx, s, wait, "it has no sandboxes")
	}
	api := client.NewLocal(datadir.SocketPath(s.DataDir))
	saved, err := api.SaveForShutdown(ctx)
	if api.Close(); saved.FilesOnly > 0 {
		_, _ = fmt.Fprintf(dc.Err, "warning: %d of %d sandboxes lost their processes, because only their files were saved\n", saved.FilesOnly, saved.Sandboxes)
	}
	switch {
	case client.IsNotFound(err):
		return &command.StateError{Err: errors.New("the running daemon is older than 0.5: run `cloister node evacuate`, and then `cloister down`")}
	case err != nil:
		return fmt.Errorf("save the sandboxes: %w", err)
	case saved.Unsaved > 0:
		return fmt.Errorf("%d of %d sandboxes could not be saved, so the daemon and its sandboxes continue: see `cloister doctor` and `cloister logs`", saved.Unsaved, saved.Sandboxes)
	}
	return dc.stopAndReport(ctx, s, wait, "saved "+countGuests(&saved, "")+" for the next start")
}

// startToSave starts the daemon like `cloister resume`, without the banner.
func (dc commands) startToSave(c *cobra.Command) error {
	s, err := dc.load(c.Flags(), nil, config.Start.Merge)
	if err != nil {
		return err
	}
	if s.start.Command, err = resumeCommandOf(c.Context(), s); err != nil {
		return err
	}
	defer func(out io.Writer) { dc.Out = out }(dc.Out)
	dc.Out, s.start.Background = io.Discard, true
	return dc.startBackground(c.Context(), s, background{})
}

func countGuests(s *client.Shutdown, adjective string) string {
	count := func(n int, noun, plural string) string {
		if n != 1 {
			noun += plural
		}
		return fmt.Sprintf("%d %s%s", n, adjective, noun)
	}
	if s.VMs == 0 {
		return count(s.Sandboxes, "sandbox", "es")
	}
	return count(s.Sandboxes, "sandbox", "es") + " and " + count(s.VMs, "VM", "s")
}
