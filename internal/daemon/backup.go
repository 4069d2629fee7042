package daemon

import (
	"context"
	"fmt"
	"io"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/server"
)

// newBackups returns the backup service of a control plane.
func (s *serverRole) newBackups(ctx context.Context) (*backup.Service, error) {
	rs, cfg := s.host, s.host.cfg
	hasNode := rs.Roles.Node && rs.group == nil
	schedule := backup.Schedule{Interval: cfg.BackupInterval, Keep: cfg.BackupsKept, Passphrase: cfg.CurrentBackupPassphrase, Images: cfg.BackupImages, All: cfg.BackupAll && hasNode}
	if cfg.BackupTo != "" && cfg.BackupInterval > 0 {
		if cfg.BackupPassphrase == "" {
			return nil, errdefs.Invalidf("backup-to is set, and scheduled backups are encrypted: set backup-passphrase-file, or set backup-interval to 0")
		}
		err := backup.CheckPassphrase(cfg.BackupPassphrase)
		if err == nil {
			schedule.To, err = backup.NewLocation(cfg.BackupTo, cfg)
		}
		if err != nil {
			return nil, fmt.Errorf("schedule backups: %w", err)
		}
	}
	id, err := s.store.ClusterID(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the cluster ID: %w", err)
	}
	source := &backup.Source{DataDir: cfg.DataDir, Version: rs.Version, Store: s.store, History: s.files.history, Audit: s.files.audit, HostFiles: cfg.Files(), Node: rs.nodeForBackup}
	write := func(ctx context.Context, w io.Writer, passphrase string, opt server.BackupOptions) error {
		if err := rs.awaitNode(ctx); err != nil { // the schedule starts before the node has recovered
			return err
		}
		return source.Write(ctx, w, passphrase, opt)
	}
	service := backup.Config{Schedule: schedule, DataDir: cfg.DataDir, ClusterID: id, Write: write, HasNode: hasNode, Cluster: s.Cluster, Metrics: s.metrics}
	if rs.group != nil {
		service.Shared, service.Host = s.store.Documents(serverDocuments), cfg.NodeName
	}
	return backup.NewService(ctx, service), nil
}

// nodeForBackup returns the node in this process, or nil.
func (rs *roles) nodeForBackup() *backup.Node {
	if rs.node == nil {
		return nil
	}
	return &backup.Node{
		Journal: rs.node.journal, Agent: rs.node.agent, VMs: rs.node.vms, Storage: rs.cfg.Storage, StorageSize: int64(rs.cfg.StorageSize),
	}
}
