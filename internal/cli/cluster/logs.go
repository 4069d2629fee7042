//go:build linux

package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/cli/sandboxes"
	"github.com/cloister-dev/cloister/internal/core/daemonlog"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

func (cc clusterCommands) logsCommand() *cobra.Command {
	var f logFlags
	c := &cobra.Command{
		Use:   "logs [server|node|proxy|SANDBOX]",
		Short: "Show the log of a daemon or sandbox",
		Long: "Show the log of this host's daemon, from the file in its data directory or from the journal of its\n" +
			"systemd unit. With a sandbox ID, show that sandbox's log. `cloister events` covers the whole\n" +
			"cluster.\n\n" +
			"--node reads the log of any node, proxy or server through the cluster, and needs an administrator.\n" +
			"With --inventory it uses SSH instead, which also works while the daemon is down. If the cluster\n" +
			"cannot provide the log and ./hosts.ini exists, SSH is used too.",
		Example: "  cloister logs --follow\n  cloister logs --lines 0 | grep -w ERROR\n  cloister logs --node node1 --follow\n  cloister logs --node node1 -i hosts.ini",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 1 {
				return &command.UsageError{Err: fmt.Errorf("logs: expected at most one of server, node, proxy or a sandbox ID, got %s", command.Quoted(args))}
			}
			return nil
		},
	}
	f.register(c)
	config.Flags(c.Flags())
	c.Flags().VisitAll(func(f *pflag.Flag) { // as in `down`
		f.Hidden = f.Hidden || !slices.Contains([]string{"follow", "lines", "node", "inventory", "data-dir", "config"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := errors.Join(f.check(c, args), shareDataDir(c)); err != nil {
			return &command.UsageError{Err: err}
		}
		switch {
		case f.node != "":
			return cc.logsOfNode(c, &f, args)
		case len(args) > 0 && !isRole(args[0]):
			return sandboxes.LogsOfSandbox(c.Context(), cc.App, args[0], f.follow)
		}
		cfg, err := daemoncmd.LoadSettingsOrWarn(cc.App, c.Flags())
		if err != nil {
			return err
		}
		if len(args) > 0 {
			if err := checkRole(cfg, args[0]); err != nil {
				return err
			}
		}
		from, err := logOf(cfg.DataDir)
		if err != nil {
			return err
		}
		return from.Copy(c.Context(), daemonlog.Query{Lines: f.lines, Follow: f.follow}, cc.Out)
	}
	return c
}

// shareDataDir passes --data-dir on to the root command, which selects the daemon's socket by it. The flag of the settings hides that one.
func shareDataDir(c *cobra.Command) error {
	if dir := c.Flags().Lookup("data-dir"); dir.Changed && c.HasParent() {
		return c.Root().PersistentFlags().Set(dir.Name, dir.Value.String())
	}
	return nil
}

// logOf finds the log of the daemon that runs on a data directory, or that ran there last.
func logOf(dir string) (daemonlog.Location, error) {
	file := filepath.Join(dir, "cloister.log")
	last, runs := datadir.HolderOf(dir)
	if runs && last.PID > 0 {
		place, err := daemonlog.OfProcess(last.PID, syscall.Stderr)
		if errors.Is(err, os.ErrPermission) {
			err = errors.New("only root can read the daemon's log: sudo cloister logs")
		} else if errors.Is(err, daemonlog.ErrNotStored) {
			err = fmt.Errorf("%w; `cloister logs --node NAME` on the server shows its recent lines", err)
		}
		return place, err
	}
	info, err := os.Stat(file)
	if errors.Is(err, os.ErrPermission) {
		return daemonlog.Location{}, fmt.Errorf("only root can read %s: sudo cloister logs", file)
	}
	if err == nil && !info.ModTime().Before(last.Since) {
		return daemonlog.Location{File: file}, nil
	}
	if _, err := exec.LookPath("journalctl"); err != nil {
		return daemonlog.Location{}, fmt.Errorf("no daemon has written a log in %s; use --data-dir to select another directory", dir)
	}
	return daemonlog.Location{Unit: daemonlog.DefaultUnit}, nil
}
