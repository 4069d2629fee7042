package host

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

// backUp backs up the running server to backup-to. It only warns if the server has no backup settings or is too old.
func (w *worker) backUp(ctx context.Context) error {
	cfg := w.backupSettings()
	if cfg == nil {
		w.progress("warning: the server is not backed up first, because backup-to or backup-passphrase is not set")
		return nil
	}
	location, err := backup.NewLocation(cfg.BackupTo, cfg)
	if err != nil {
		return err
	}
	own := w.client()
	defer own.Close()
	content, err := own.OpenBackup(ctx, client.OpenBackupRequest{Passphrase: cfg.BackupPassphrase, Images: cfg.BackupImages})
	if client.IsNotFound(err) {
		w.progress("warning: the server is not backed up first, because it is older than 0.3")
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = content.Close() }() // read-only
	name := backup.Name(time.Now())
	if err := location.Put(ctx, name, func(to io.Writer) error { _, err := io.Copy(to, content); return err }); err != nil {
		return fmt.Errorf("store the backup: %w", err)
	}
	w.progress("backed up to " + location.Path(name))
	return own.RecordBackup(ctx, client.RecordBackupRequest{Location: location.Path(name)})
}

// backupSettings returns the settings that configure backups, or nil. The running daemon's come before the new ones, because they include the
// unit's variables, such as S3 keys.
func (w *worker) backupSettings() *config.Config {
	last, _ := config.ReadStart(w.cfg.DataDir) // empty after an error
	complete := func(cfg *config.Config) bool { return cfg.BackupTo != "" && cfg.BackupPassphrase != "" }
	if running, err := (config.Host{}).Main().Load(last, nil); err == nil && complete(running) {
		return running
	}
	if complete(w.cfg) {
		return w.cfg
	}
	return nil
}
