package daemon

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/vmm"
	"github.com/cloister-dev/cloister/internal/node/volume"
)

// MigrateStorage moves a node's data from a plain directory into a storage image. It returns ErrConflict while the daemon, a sandbox or a
// VM is running.
func MigrateStorage(ctx context.Context, cfg *config.Config, opt Options) error {
	if cfg.Storage == config.StorageDir {
		return errdefs.Conflictf("storage is set to dir, so the daemon would reject the image: set it to auto first")
	}
	if _, err := os.Stat(datadir.JournalPath(cfg.DataDir)); err != nil && !loopfs.HasImage(cfg.DataDir) {
		return errdefs.NotFoundf("%s has no node data to migrate", cfg.DataDir)
	}
	held, err := datadir.Acquire(ctx, cfg.DataDir, opt.Version)
	if err != nil {
		return err
	}
	defer held.Release()
	d, err := newDaemon(cfg, opt)
	if err != nil {
		return err
	}
	disk, err := loopfs.Of(storageSettings(cfg), d.log)
	if err != nil {
		return err
	}
	if err := disk.CheckMigration(); err != nil {
		return err
	}
	id, err := checkIdle(ctx, d.cfg.DataDir)
	if err != nil {
		return err
	}
	if err := d.releaseNodeDir(ctx, id); err != nil {
		return err
	}
	return disk.Migrate(ctx)
}

// checkIdle returns the node's ID, or ErrConflict if a guest depends on the node's files staying in place.
func checkIdle(ctx context.Context, dataDir string) (types.NodeID, error) {
	if vms := slices.Sorted(maps.Keys(vmm.StartedNetworks(filepath.Join(dataDir, "node", "vms")))); len(vms) > 0 {
		return "", errdefs.Conflictf("VM %s is running: start the daemon, and stop or move all VMs first", vms[0])
	}
	jr, err := journal.Open(ctx, datadir.JournalPath(dataDir), journal.Options{})
	if err != nil {
		return "", fmt.Errorf("open journal: %w", err)
	}
	id := jr.NodeID()
	records, err := jr.Records(ctx)
	if err := errors.Join(err, jr.Close()); err != nil {
		return "", err
	}
	for i := range records {
		switch r := &records[i]; {
		case r.Warm, r.State.Ended():
		case r.State != types.StatePaused:
			return "", errdefs.Conflictf("sandbox %s is %s: start the daemon, and pause, kill or drain all sandboxes first", r.ID, r.State)
		case slices.ContainsFunc(r.Volumes, func(m types.VolumeMount) bool { return m.Shared }): // it holds locks, and knows files by inode
			return "", errdefs.Conflictf("the paused sandbox %s mounts a shared volume: start the daemon, and kill it first", r.ID)
		}
	}
	return id, nil
}

// releaseNodeDir stops the processes that outlive the daemon, such as warm sandboxes, and unmounts volumes. The next start recreates them.
func (d *daemon) releaseNodeDir(ctx context.Context, id types.NodeID) error {
	parts, err := d.nodeParts(ctx, id, 0)
	if err != nil {
		return err
	}
	defer parts.network.Close()
	if err := d.purgeEngines(ctx, parts); err != nil {
		return fmt.Errorf("stop warm sandboxes: %w", err)
	}
	if err := parts.network.Purge(ctx); err != nil {
		return fmt.Errorf("remove networks: %w", err)
	}
	return volume.Unmount(d.path("node", "volumes"))
}
