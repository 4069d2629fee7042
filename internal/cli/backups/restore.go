package backups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentry"
	"github.com/cloister-dev/cloister/internal/installer/host"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// restoreFlags are the flags of `restore`.
type restoreFlags struct {
	replace, noStart bool
	advertise, name  string
	id               uint32
}

func (bc commands) restoreCommand() *cobra.Command {
	var f restoreFlags
	c := withSettings(&cobra.Command{
		Use:   "restore FILE | DIRECTORY | s3://BUCKET/PREFIX | -",
		Short: "Restore the server from a backup",
		Long: "Restore a backup on this host and start the server. Stop the old server first.\n\n" +
			"For a directory or a prefix, the command restores the newest backup. It stops if only an older one\n" +
			"has the node's data that this host lacks. It also accepts a tar archive of\n" +
			"admin.key, server and tls from a data directory.\n\n" +
			"Nodes reconnect automatically if the server has its old address. Until `cloister restore finish`, the\n" +
			"server deletes nothing that is newer than the backup.",
		Example: "  sudo cloister restore /mnt/backups/\n  sudo cloister restore finish",
		Args:    command.Exactly(1, "a backup, or one of the commands status, adopt and finish"),
	})
	c.Flags().BoolVar(&f.replace, "replace", false, "move the server state that this host already has aside; the node's data stays")
	c.Flags().BoolVar(&f.noStart, "no-start", false, "do not start the server")
	c.Flags().StringVar(&f.advertise, "advertise", "", "`HOST:PORT` of the server at a new address, if the backup's settings have cluster-advertise")
	c.Flags().StringVar(&f.name, "name", "", "`name` of the restored server, instead of the node-name in the backup's settings")
	c.Flags().Uint32Var(&f.id, "id", 0, "unused launch `ID` for the restored server, instead of the one in the backup")
	c.RunE = func(c *cobra.Command, args []string) error {
		if _, _, err := net.SplitHostPort(f.advertise); f.advertise != "" && err != nil {
			return &command.UsageError{Err: fmt.Errorf("--advertise %q: expected HOST:PORT, such as 192.0.2.9:3003", f.advertise)}
		}
		if err := store.CheckMemberName(f.name); f.name != "" && err != nil {
			return &command.UsageError{Err: err}
		}
		t, err := bc.target(c, args)
		if err != nil {
			return err
		}
		return bc.read(c.Context(), t, func(a *backup.Archive) error {
			if a.Manifest.DataDir != "" && !bc.namesDataDir(c) {
				t.cfg.DataDir = a.Manifest.DataDir
			}
			if err := checkNewest(c.Context(), t, &a.Manifest); err != nil {
				return err
			}
			return bc.restore(c.Context(), a, t.cfg, &f)
		})
	}
	c.AddCommand(bc.statusCommand(), bc.adoptCommand(), bc.finishCommand())
	return c
}

// namesDataDir reports whether the user or this host's settings chose the data directory.
func (bc commands) namesDataDir(c *cobra.Command) bool {
	at := config.Host{}.Locate(c.Flags(), bc.Environ)
	return at.Fixed || at.DataDir != config.Default().DataDir || c.Flags().Changed("data-dir") || bc.Getenv("CLOISTER_DATA_DIR") != ""
}

func (bc commands) restore(ctx context.Context, a *backup.Archive, cfg *config.Config, f *restoreFlags) error {
	dir := cfg.DataDir
	if os.Geteuid() != 0 && !f.noStart {
		return errors.New("`cloister restore` starts the server: run it as root")
	}
	r, err := a.Restore(ctx, backup.RestoreOptions{DataDir: dir, Version: bc.Version, Replace: f.replace, LaunchID: f.id})
	if err == nil && r.OwnIdentity {
		err = join.StoreChoicesAsFlags(cfg)
	}
	if err != nil {
		return err
	}
	err = bc.Print(r, func(w io.Writer) {
		contentRows(w, &r.Contents)
		command.Row(w, "restored", strings.Join(append([]string{dir}, r.HostFiles...), ", "))
		if r.NodeRetained {
			command.Row(w, "not restored", "the node's data, because this host has its own; to replace that, run `cloister down --purge` and restore again")
		}
		if r.Replaced != "" {
			command.Row(w, "moved aside", r.Replaced)
		}
		for _, name := range command.SortedKeys(r.Skipped) {
			command.Row(w, "not restored", fmt.Sprintf("%s; the backup's copy is in %s", name, r.Skipped[name]))
		}
	})
	if err != nil {
		return err
	}
	bc.warnOfFirstSentry(r.FirstGVisorInBucket)
	last, err := config.AddStartFlags(dir, f.settings())
	if err == nil && a.Manifest.Service {
		bc.installService(ctx, dir, r.DataDir)
	}
	switch {
	case err != nil:
		return err
	case r.DataDir != dir && len(r.Skipped) > 0 && !r.OwnIdentity:
		_, _ = fmt.Fprintf(bc.Err, "The backup's settings are for %s, so the server was not started. Copy those that you need, and run `cloister %s`.\n",
			r.DataDir, strings.Join(startArgs(dir, last), " "))
	case f.noStart:
		_, _ = fmt.Fprintf(bc.Err, "Start the server with `cloister %s`.\n", strings.Join(startArgs(dir, last), " "))
	default:
		if err := bc.start(ctx, startArgs(dir, last)); err != nil {
			return fmt.Errorf("the backup is restored, but the server did not start (%w): correct its settings, and run `cloister %s`", err, strings.Join(startArgs(dir, last), " "))
		}
	}
	if f.advertise == "" {
		bc.checkAddress(ctx, dir, last)
	}
	_, _ = fmt.Fprintln(bc.Err, revokeAgain+"\nWhen the nodes have reconnected, run `cloister restore finish`.")
	return nil
}

// warnOfFirstSentry is for checkpoints that no node may have, so that none rejects a binary without their sentry.
func (bc commands) warnOfFirstSentry(inBucket int) {
	if inBucket > 0 && sentry.FirstDigest() == "" {
		_, _ = fmt.Fprintf(bc.Err, "warning: the bucket has %d checkpoints of 0.1 to 0.3, and this binary lacks their sentry: on the nodes, %s\n", inBucket, types.FirstSentryRemedy)
	}
}

// installService enables the main unit, which the next start then uses. A failure does not prevent the start.
func (bc commands) installService(ctx context.Context, dir, backupDir string) {
	if !systemd.Available() {
		return
	}
	err := fmt.Errorf("its settings are not for %s", dir)
	if dir == backupDir && dir == (config.Host{}).Main().DataDir {
		err = host.InstallService(ctx, &config.Config{DataDir: dir})
	}
	if err != nil {
		_, _ = fmt.Fprintf(bc.Err, "warning: the server will not start at boot: install %s: %v\n", config.MainUnit, err)
		return
	}
	_, _ = fmt.Fprintf(bc.Err, "enabled %s, as on the server of the backup\n", config.MainUnit)
}

// settings returns the start flags that override the backup's settings.
func (f *restoreFlags) settings() (flags []string) {
	if f.advertise != "" {
		flags = append(flags, "--cluster-advertise="+f.advertise)
	}
	if f.name != "" {
		flags = append(flags, "--node-name="+f.name)
	}
	return flags
}

func startArgs(dir string, last config.Start) []string {
	if last.Command == "" { // an archive of 0.1 or 0.2
		return []string{"run", "--detach", "--data-dir=" + dir}
	}
	return []string{"resume", "--data-dir=" + dir}
}

// start starts the daemon with the restored settings. It omits the variables that were only needed to read the backup, because the
// start would store them.
func (bc commands) start(ctx context.Context, args []string) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, exe, args...) //nolint:gosec // our own binary
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Stdout, cmd.Stderr = bc.Err, bc.Err
	cmd.Env = slices.DeleteFunc(slices.Clone(bc.Environ), func(kv string) bool {
		return strings.HasPrefix(kv, "CLOISTER_BACKUP_") || strings.HasPrefix(kv, "CLOISTER_S3_")
	})
	return cmd.Run()
}
