// Package backups implements the CLI commands that back up a server and restore it: backup and restore.
//
// Only `backup create` and the subcommands of restore need a running daemon. The others work on an empty host.
package backups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

// stdio is the argument for standard input or output.
const stdio = "-"

// commands is the receiver of the methods that build the commands.
type commands struct{ *command.App }

// Commands returns the commands of this package.
func Commands(a *command.App) []*cobra.Command {
	c := commands{a}
	return []*cobra.Command{c.backupCommand(), c.restoreCommand()}
}

// withSettings adds the flags of the settings that are needed to read or write a backup.
func withSettings(c *cobra.Command) *cobra.Command {
	all := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	config.Flags(all)
	for _, name := range []string{"backup-passphrase-file", "s3-endpoint", "s3-region", "s3-addressing", "s3-access-key", "s3-secret-key-file", "s3-session-token-file"} {
		c.Flags().AddFlag(all.Lookup(name))
	}
	return c
}

// target is the backup or the location that a command refers to.
type target struct {
	cfg *config.Config
	// location is nil for standard input or output. name is empty if the command refers to the whole location.
	location *backup.Location
	name     string
	// newest means that open has chosen the name. passphrase is set by read.
	newest     bool
	passphrase string
}

// target resolves a command's optional argument, which defaults to backup-to. The command's flags and variables override the
// settings of this host.
func (bc commands) target(c *cobra.Command, args []string) (*target, error) {
	at := config.Host{}.Locate(c.Flags(), bc.Environ)
	last, err := config.ReadStart(at.DataDir)
	if err != nil {
		return nil, err
	}
	given, t := at.Given(c.Flags(), bc.Environ), &target{}
	useStdio := len(args) > 0 && args[0] == stdio
	if len(args) > 0 && !useStdio {
		if err := backup.CheckPath(args[0]); err != nil {
			return nil, &command.UsageError{Err: err}
		}
		var location string
		if location, t.name = backup.Split(args[0]); !strings.HasPrefix(location, config.S3Scheme) {
			location, _ = filepath.Abs(location) // Load rejects a path that is still relative
		}
		if strings.HasPrefix(location, config.S3Scheme) {
			given.Flags = append(given.Flags, "--backup-to="+location)
		} else {
			t.location, _ = backup.NewLocation(location, nil) // cannot fail for an absolute path
		}
	}
	if t.cfg, err = at.Load(last.Merge(given), bc.Environ); errors.Is(err, os.ErrPermission) && len(args) > 0 {
		t.cfg, err = at.Bare().Load(given, bc.Environ) // any user can list and verify the files that they can read
	}
	if errors.Is(err, os.ErrPermission) {
		return nil, errdefs.Deniedf("%v: run the command with sudo", err)
	}
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	switch {
	case useStdio || t.location != nil:
	case t.cfg.BackupTo == "":
		err = &command.UsageError{Err: errors.New("expected a file, a directory or s3://BUCKET/PREFIX, because backup-to is not set")}
	default:
		t.location, err = backup.NewLocation(t.cfg.BackupTo, t.cfg)
	}
	return t, err
}

// optionalArg accepts one argument that is not empty, or none.
func optionalArg(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	return command.Exactly(1, "a file, a directory or s3://BUCKET/PREFIX")(c, args)
}

// passphrase returns the passphrase from the settings, or else prompts for it. It prompts twice for a new backup.
func (bc commands) passphrase(ctx context.Context, cfg *config.Config, isNew bool) (string, error) {
	if cfg.BackupPassphrase != "" {
		return cfg.BackupPassphrase, nil
	}
	in, ok := bc.In.(*os.File)
	if !ok || !term.IsTerminal(int(in.Fd())) {
		return "", &command.UsageError{Err: errors.New("backups are encrypted: pass --backup-passphrase-file, or set CLOISTER_BACKUP_PASSPHRASE")}
	}
	prompt := func(text string) (string, error) {
		_, _ = fmt.Fprint(bc.Err, text)
		defer func() { _, _ = fmt.Fprintln(bc.Err) }()
		return command.ReadPassword(ctx, in)
	}
	text, err := prompt("Passphrase of the backup: ")
	if err != nil || !isNew {
		return text, err
	}
	if err := backup.CheckPassphrase(text); err != nil {
		return "", err
	}
	again, err := prompt("Repeat the passphrase: ")
	if err == nil && again != text {
		err = &command.UsageError{Err: errors.New("the passphrases differ")}
	}
	return text, err
}

// open opens the target's backup, or the newest one in its location. It also returns the backup's name, for errors.
func (bc commands) open(ctx context.Context, t *target) (io.ReadCloser, string, error) {
	if t.location == nil {
		return io.NopCloser(bc.In), "standard input", nil
	}
	if t.name == "" {
		all, err := t.location.List(ctx)
		if err != nil {
			return nil, "", err
		}
		if len(all) == 0 {
			return nil, "", errdefs.NotFoundf("%s has no backups with generated names: name the file", t.location.Path(""))
		}
		t.name, t.newest = all[len(all)-1].Name, true
		_, _ = fmt.Fprintf(bc.Err, "using the newest backup: %s\n", t.name)
	}
	in, err := t.location.Open(ctx, t.name)
	return in, t.location.Path(t.name), err
}

// read passes the target's backup to use.
func (bc commands) read(ctx context.Context, t *target, use func(*backup.Archive) error) error {
	in, from, err := bc.open(ctx, t)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }() // read-only
	archive, err := backup.Open(ctx, in, func() (_ string, err error) {
		t.passphrase, err = bc.passphrase(ctx, t.cfg, false)
		return t.passphrase, err
	})
	if err != nil {
		return fmt.Errorf("read %s: %w", from, err)
	}
	defer archive.Close()
	return use(archive)
}
