package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/volume"
	"github.com/cloister-dev/cloister/internal/node/volume/netfs"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Stopped gives package maintenance the components of a daemon that is not running. It holds the data directory's lock until Close.
type Stopped struct{ roles *roles }

// OpenStopped locks a data directory. It returns ErrConflict while a daemon is running on it.
func OpenStopped(ctx context.Context, cfg *config.Config, opt Options) (*Stopped, error) {
	p, err := newProcess(cfg, opt)
	if err != nil {
		return nil, err
	}
	if p.lock, err = datadir.Acquire(ctx, cfg.DataDir, opt.Version); err != nil {
		return nil, err
	}
	rs := p.newRoles()
	rs.disk = newDisk(rs.cfg, rs.cfg.NodeName, rs.log)
	return &Stopped{rs}, nil
}

// Close releases the lock.
func (s *Stopped) Close() { s.roles.lock.Release() }

// Log returns the logger that the settings select.
func (s *Stopped) Log() *slog.Logger { return s.roles.log }

// Disk returns the storage of the node's directory.
func (s *Stopped) Disk() (loopfs.Disk, error) {
	return loopfs.Of(storageSettings(s.roles.cfg), s.roles.log)
}

// NodeID returns the ID of the data directory's node, or "" if it has none.
func (s *Stopped) NodeID(ctx context.Context) (types.NodeID, error) {
	return datadir.NodeID(ctx, s.roles.cfg.DataDir, s.roles.lock.Holder.Node)
}

// OpenReplicaFiles opens the history and the audit log of one of several servers. The caller must close the history.
func (s *Stopped) OpenReplicaFiles(ctx context.Context, st *store.Store) (*history.History, *audit.Log, error) {
	files, err := s.roles.openServerFiles(ctx, st, true)
	if err != nil {
		return nil, nil, err
	}
	return files.history, files.audit, nil
}

// RemoveTerm deletes the highest term that a server's node and proxy have seen.
func (s *Stopped) RemoveTerm() error { return os.Remove(s.roles.path("server", termFile)) }

// ReleaseNodeDir stops the processes that outlive the daemon, such as warm sandboxes, and unmounts volumes. The next start recreates them.
func (s *Stopped) ReleaseNodeDir(ctx context.Context, id types.NodeID) error {
	parts, err := s.roles.nodeParts(ctx, id, 0)
	if err != nil {
		return err
	}
	defer parts.network.Close()
	if err := s.roles.purgeEngines(ctx, parts); err != nil {
		return fmt.Errorf("stop warm sandboxes: %w", err)
	}
	if err := parts.network.Purge(ctx); err != nil {
		return fmt.Errorf("remove networks: %w", err)
	}
	return volume.Unmount(s.roles.path("node", "volumes"))
}

// PurgeNode deletes the node's host resources: guests, their networks and cgroups, volumes and partial images.
func (s *Stopped) PurgeNode(ctx context.Context, id types.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	parts, err := s.roles.nodeParts(ctx, id, 0)
	if err != nil {
		return err
	}
	defer parts.network.Close()
	if err := s.roles.purgeEngines(ctx, parts); err != nil {
		return fmt.Errorf("kill sandboxes: %w", err)
	}
	volumes := volume.Config{Node: id, Dir: s.roles.path("node", "volumes"), Dirs: s.roles.cfg.StorageDirs, Plugins: s.roles.cfg.StoragePlugins, Disk: s.roles.disk, Log: s.roles.log}
	if err := errors.Join(netfs.UnmountAll(storageMounts(s.roles.cfg.DataDir)), volume.Purge(ctx, volumes)); err != nil {
		return fmt.Errorf("remove volumes: %w", err)
	}
	if err := parts.network.Purge(ctx); err != nil {
		return fmt.Errorf("remove networks: %w", err)
	}
	images, err := s.roles.imageStore(ctx)
	if err != nil {
		return err
	}
	if err := images.Recover(ctx); err != nil { // unmounts what a killed build left mounted
		return fmt.Errorf("clean up images: %w", err)
	}
	return nil
}
