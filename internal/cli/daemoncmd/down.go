package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/maintenance"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer/host"
)

func (dc commands) downCommand() *cobra.Command {
	var purge, force, yes, save bool
	var wait, waitCommands time.Duration
	c := &cobra.Command{
		Use:   "down",
		Short: "Stop the daemon on this host",
		Long: "Stop the daemon on this host. Sandboxes keep running, and the next `cloister up` adopts them. If a\n" +
			"systemd service runs the daemon, this stops the service.\n\n" +
			"--save first saves the sandboxes and shuts down the VMs, and the next start resumes both. It briefly\n" +
			"starts a daemon that was stopped without --save. Use it before the reboot of a host without systemd.\n\n" +
			"--purge kills every sandbox, disables the service, and deletes everything that Cloister owns on this\n" +
			"host: processes, namespaces, links, nftables tables, cgroups, and the data directory with its\n" +
			"templates, keys and history. On a terminal it prompts first, unless you pass --yes or --force.\n\n" +
			"A member leaves its cluster before the purge, with the same checks as `cloister leave`. A server\n" +
			"that other hosts have joined is not purged. --force overrides both.",
		Example: "  sudo cloister down\n" +
			"  sudo cloister down --save\n" +
			"  sudo cloister down --purge",
		Args: command.Exactly(0, "no arguments"),
	}
	c.Flags().BoolVar(&purge, "purge", false, "kill every sandbox and delete everything that Cloister owns on this host")
	c.Flags().BoolVar(&force, "force", false, "with --purge: proceed even if this node has sandboxes, or other hosts depend on this server")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "with --purge: skip the confirmation prompt")
	c.Flags().BoolVar(&save, "save", false, "save the running sandboxes and shut down the VMs, so that they survive a reboot")
	c.MarkFlagsMutuallyExclusive("save", "purge")
	config.DurationVar(c.Flags(), &wait, "wait", 30*time.Second, "time to let the daemon finish its requests before killing it")
	WaitCommandsFlag(c, &waitCommands)
	config.Flags(c.Flags())
	c.Flags().VisitAll(func(f *pflag.Flag) { // accept all flags of `up`, so that its arguments can be reused
		f.Hidden = f.Hidden || !slices.Contains([]string{"save", "purge", "force", "yes", "wait", "wait-commands", "data-dir", "config"}, f.Name)
	})
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := dc.loadOrWarn(c.Flags())
		if err != nil {
			return err
		}
		if os.Geteuid() != 0 {
			return errors.New("`cloister down` stops root processes: run it as root (sudo cloister down)")
		}
		deadline := time.Now().Add(waitCommands)
		if err := dc.awaitCommands(c.Context(), s, waitCommands); err != nil {
			return err
		}
		if purge {
			if err := dc.beforePurge(c.Context(), s.Config, yes, force); err != nil {
				return err
			}
			return dc.purge(c.Context(), s, wait)
		}
		if save {
			return dc.saveAndStop(c, s, wait)
		}
		if left := time.Until(deadline); left > 0 && upgrade.DeferStop(c.Context(), s.DataDir, left) {
			wait += left
		}
		return dc.stopAndWarn(c.Context(), s, wait)
	}
	return c
}

// WaitCommandsFlag adds the flag of the commands that stop a proxy.
func WaitCommandsFlag(c *cobra.Command, to *time.Duration) {
	config.DurationVar(c.Flags(), to, "wait-commands", 0, "time to wait for the commands that SDKs run through the host's proxy; fail if some are still open")
}

func (dc commands) awaitCommands(ctx context.Context, s *settings, timeout time.Duration) error {
	if _, runs := datadir.HolderOf(s.DataDir); !runs {
		return nil
	}
	if timeout <= 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Second) // the daemon may hang
		defer cancel()
	}
	return upgrade.AwaitCommands(ctx, s.DataDir, timeout, func(text string) { _, _ = fmt.Fprintln(dc.Err, text) })
}

func (dc commands) purge(ctx context.Context, s *settings, wait time.Duration) error {
	if err := dc.stopAndDisable(ctx, s, wait); err != nil {
		return err
	}
	if maintenance.IsPurged(s.DataDir) {
		_, _ = fmt.Fprintf(dc.Err, "nothing to remove: %s does not exist\n", s.DataDir)
		return nil
	}
	if err := maintenance.Purge(ctx, s.Config, daemon.Options{Version: dc.Version, LogTo: dc.Err}); err != nil {
		return err
	}
	dc.reportPurged(s.DataDir)
	dc.reportInstalled(s)
	return nil
}

// reportPurged names the entries of the data directory that a purge leaves.
func (dc commands) reportPurged(dir string) {
	kept, _ := os.ReadDir(dir) // the purge removes an empty directory
	if len(kept) == 0 {
		_, _ = fmt.Fprintf(dc.Err, "removed everything in %s\n", dir)
		return
	}
	names := make([]string, len(kept))
	for i, e := range kept {
		names[i] = e.Name()
	}
	dc.Notes("removed Cloister's files in " + dir + ", and kept the others: " + strings.Join(names, ", "))
}

// reportInstalled names the files outside the data directory that a purge leaves.
func (dc commands) reportInstalled(s *settings) {
	if files := host.InstalledFiles(s.Config); len(files) > 0 {
		_, _ = fmt.Fprintf(dc.Err, "`cloister reset` also deletes %s\n", strings.Join(files, ", "))
	}
}

// beforePurge confirms a purge, and checks that it does not break a cluster.
func (dc commands) beforePurge(ctx context.Context, cfg *config.Config, yes, force bool) error {
	if err := dc.confirmPurge(ctx, cfg.DataDir, yes || force); err != nil {
		return err
	}
	return maintenance.Disband(ctx, cfg, force)
}

// confirmPurge prompts before dir is deleted, unless confirmed is true.
func (dc commands) confirmPurge(ctx context.Context, dir string, confirmed bool) error {
	if confirmed || maintenance.IsPurged(dir) {
		return nil // nothing can be lost, and the purge reports a missing directory
	}
	return dc.Confirm(ctx, "Kill every sandbox on this host, and delete "+dir+" with its templates, keys and history?")
}
