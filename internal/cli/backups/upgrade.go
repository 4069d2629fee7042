package backups

import (
	"context"
	"fmt"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

// BeforeUpgrade backs up the local server to backup-to. It only warns if that or the passphrase is not set.
func BeforeUpgrade(ctx context.Context, a *command.App, cfg *config.Config) error {
	if cfg.BackupTo == "" || cfg.BackupPassphrase == "" {
		_, _ = fmt.Fprintln(a.Err, "warning: the server is not backed up first, because backup-to or backup-passphrase is not set")
		return nil
	}
	location, err := backup.NewLocation(cfg.BackupTo, cfg)
	var out created
	if err == nil {
		out, err = commands{a}.create(ctx, &target{cfg: cfg, location: location}, client.OpenBackupRequest{Images: cfg.BackupImages})
	}
	if err != nil {
		return fmt.Errorf("back up the server: %w; pass --no-backup to upgrade without a backup", err)
	}
	_, _ = fmt.Fprintf(a.Err, "backed up the server to %s\n", out.Location)
	return nil
}
