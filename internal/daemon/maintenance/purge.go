package maintenance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/localca"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

// owned returns the entries of a data directory that belong to Cloister. A purge leaves all others.
func owned() []string {
	return []string{
		"node", "server", join.StagingDir, join.ReplacedDir, join.IdentityDir, discovery.File, config.StartFile, config.OverlayFile, upgrade.Dir, backup.StagingDir, backup.ReplacedDir,
		config.BundleDir, config.BundleDir + ".new", "start.sock", "reload.sock", "cache", "tls", "admin.key", "admin.key.new", "env.key",
		"cloister.sock", "cloister.log", "cloister.log.1",
	}
}

// Purge kills every sandbox of the data directory and deletes everything that Cloister owns in it and on the host. It returns ErrConflict
// while a daemon is running on the directory, or another file system is mounted among Cloister's files.
func Purge(ctx context.Context, cfg *config.Config, opt daemon.Options) error {
	systemd.CancelSave(ctx, cfg.DataDir)
	if IsPurged(cfg.DataDir) {
		return nil
	}
	host, err := daemon.OpenStopped(ctx, cfg, opt)
	if err != nil {
		return err
	}
	defer host.Close()
	back, err := setAside(ctx, cfg.DataDir, host.Log())
	defer back()
	if err != nil {
		return fmt.Errorf("move aside a file that blocks a directory: %w", err)
	}
	disk, err := host.Disk()
	if err != nil {
		return err
	}
	disk.OpenForPurge(ctx)
	id, err := host.NodeID(ctx)
	if err != nil {
		return err
	}
	nodes := datadir.StartedNodes(cfg.DataDir)
	if id != "" && !slices.Contains(nodes, id) {
		nodes = append(nodes, id)
	}
	for _, id := range nodes {
		if err := host.PurgeNode(ctx, id); err != nil {
			return err
		}
		datadir.ForgetStart(cfg.DataDir, id)
	}
	return purgeFiles(ctx, cfg.DataDir, host.Log(), disk)
}

// IsPurged reports whether a data directory is missing, and has left no node on the host.
func IsPurged(dataDir string) bool {
	_, err := os.Stat(dataDir)
	return errors.Is(err, os.ErrNotExist) && len(datadir.StartedNodes(dataDir)) == 0
}

// purgeFiles deletes Cloister's files in the data directory. It requires that Cloister's own mounts in the node's directory are gone.
func purgeFiles(ctx context.Context, dataDir string, log *slog.Logger, disk loopfs.Disk) error {
	for _, name := range owned() {
		if err := datadir.CheckNoMountsBelow(filepath.Join(dataDir, name)); err != nil {
			return err
		}
	}
	if err := disk.Purge(ctx); err != nil {
		return err
	}
	if _, err := preflight.DistrustCA(ctx, filepath.Join(dataDir, localca.Dir)); err != nil {
		log.WarnContext(ctx, "cannot remove the local CA from the trust stores; its key is being deleted", slog.Any("err", err))
	}
	for _, name := range owned() {
		if err := errors.Join(os.RemoveAll(filepath.Join(dataDir, name)), durable.RemoveLeftovers(filepath.Join(dataDir, name))); err != nil {
			return fmt.Errorf("remove %s: %w", name, err)
		}
	}
	if err := os.Remove(datadir.LockPath(dataDir)); err != nil {
		return fmt.Errorf("remove lock: %w", err)
	}
	_ = os.Remove(dataDir) // fails if it has other files or is a mount point
	return nil
}
