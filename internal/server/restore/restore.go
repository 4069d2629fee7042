// Package restore reconciles a server that was restored from a backup with its nodes.
//
// A restored store is older than the nodes, so an object without a record may be new instead of orphaned. While Cluster.Restoring is
// set, Cluster.MayDelete stops automatic deletions, no sandbox is recovered from a replica, and the nodes' reports correct the records. This
// package sets the flag, lists the remaining differences, and clears the flag when an administrator finishes the restore.
package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/ceiling"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/migration"
	"github.com/cloister-dev/cloister/internal/server/networks"
	"github.com/cloister-dev/cloister/internal/server/projects"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/secrets"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
	"github.com/cloister-dev/cloister/internal/server/volumes"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// markerFile exists in the server's directory from a restore until the next start. A document of that name then replaces it.
const markerFile = "restore-pending.json"

// marker is the content of markerFile.
type marker struct {
	BackupCreatedAt time.Time `json:"backup_created_at,omitzero"`
}

// Mark records that a server's directory was restored from a backup. The time is zero if it is unknown.
func Mark(dir string, backupCreatedAt time.Time) error {
	text, err := json.Marshal(marker{backupCreatedAt})
	if err == nil {
		err = durable.Write(filepath.Join(dir, markerFile), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("mark the restore as pending: %w", err)
	}
	return nil
}

// IsPending reports whether a server's directory is marked.
func IsPending(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, markerFile))
	return err == nil
}

// Config has the dependencies of a Manager.
type Config struct {
	// Dir is the server's directory. It is empty on a node.
	Dir       string
	Store     *store.Store
	Cluster   *cluster.Cluster
	Templates *templates.Manager
	Sandboxes *sandboxes.Manager
	Migration *migration.Migrator
	Volumes   *volumes.Manager
	VMs       *vms.Manager
	Networks  *networks.Manager
	Projects  *projects.Manager
	Workshops *workshop.Manager
	Images    *vmimages.Manager
	Ceilings  *ceiling.Manager
	Secrets   *secrets.Manager
	// SandboxPeriod returns a sandbox's own retention period, or 0.
	SandboxPeriod func(types.SandboxID) time.Duration
}

// Manager tracks a pending restore. It is safe for concurrent use.
type Manager struct {
	cfg    Config
	marker marker
	// stored has the marker file while a restore is pending.
	stored documents.Collection[string, []byte]
	// mu serializes Adopt and Finish, so that an adopted snapshot is not swept. It is held during their I/O.
	mu sync.Mutex
}

// New returns a Manager, and sets Cluster.Restoring if a restore is pending.
func New(ctx context.Context, cfg Config) (*Manager, error) {
	m := &Manager{cfg: cfg}
	if cfg.Dir == "" {
		return m, nil
	}
	if err := m.stored.Load(ctx, cfg.Store, "restore"); err != nil {
		return nil, fmt.Errorf("check for a pending restore: %w", err)
	}
	if err := m.storeMarker(ctx); err != nil {
		return nil, fmt.Errorf("store the pending restore: %w", err)
	}
	text, pending := m.stored.Get(markerFile)
	_ = json.Unmarshal(text, &m.marker) // the time is then unknown
	cfg.Cluster.BackupCreatedAt = m.marker.BackupCreatedAt
	cfg.Cluster.Restoring.Store(pending)
	return m, nil
}

// storeMarker moves the marker from the directory into the store, so that servers that join have it too.
func (m *Manager) storeMarker(ctx context.Context) error {
	text, err := os.ReadFile(filepath.Join(m.cfg.Dir, markerFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = m.stored.Put(ctx, markerFile, text)
	}
	if err != nil {
		return err
	}
	return errors.Join(os.Remove(filepath.Join(m.cfg.Dir, markerFile)), durable.SyncDir(m.cfg.Dir))
}

// reconcileInterval is how often Run checks for nodes that have reconnected.
const reconcileInterval = time.Second

// Run corrects the records of volumes and VMs until the restore is finished or ctx is done.
func (m *Manager) Run(ctx context.Context) {
	c := m.cfg.Cluster
	if c.Restoring.Load() {
		c.Log.LogAttrs(ctx, slog.LevelWarn, "the server was restored from a backup; run `cloister restore finish` when the nodes have reconnected")
	}
	var compared []types.NodeID
	for c.Restoring.Load() && retry.Wait(ctx, reconcileInterval) {
		var err error
		if reported, _ := m.nodes(); !slices.Equal(reported, compared) { // it queries every node
			if _, err = m.cfg.Volumes.Reconcile(ctx); err == nil {
				compared = reported
			}
		}
		if err = errors.Join(err, m.cfg.VMs.Relocate(ctx)); err != nil && ctx.Err() == nil {
			c.Log.LogAttrs(ctx, slog.LevelWarn, "restored records not corrected, retrying", cluster.ErrAttr(err))
		}
	}
}

// nodes returns the nodes that are connected and have sent a full report, and the others.
func (m *Manager) nodes() (reported, silent []types.NodeID) {
	table := m.cfg.Cluster.Nodes
	for _, n := range table.List(time.Now()) {
		if table.IsReporting(n.ID) {
			reported = append(reported, n.ID)
		} else {
			silent = append(silent, n.ID)
		}
	}
	return reported, silent
}

func (m *Manager) requireServer() error {
	if m.cfg.Dir == "" {
		return errdefs.Unsupportedf("this host is not a server, or the servers have no leader: see `cloister server ls` on a server")
	}
	return nil
}

// Finish ends a pending restore. It adopts the sandboxes that have moved from silent nodes, and deletes unrecorded snapshots and images.
// Errors: ErrConflict if a difference is at risk and force is not set.
func (m *Manager) Finish(ctx context.Context, force bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	st, err := m.Status(ctx)
	if err != nil || !st.Pending {
		return err
	}
	if i := slices.IndexFunc(st.Differences, func(d Difference) bool { return d.AtRisk }); i >= 0 && !force {
		d := st.Differences[i]
		return errdefs.Conflictf("finishing can delete data that is newer than the backup, such as that of %s %s: see `cloister restore status`", d.Kind, d.ID)
	}
	if err := m.cfg.Migration.AdoptMoved(ctx, ""); err != nil { // before an older replica can be recovered
		return fmt.Errorf("finish the restore: %w", err)
	}
	if err := m.stored.DeleteRecord(ctx, markerFile); err != nil {
		return fmt.Errorf("finish the restore: %w", err)
	}
	m.cfg.Cluster.Restoring.Store(false)
	m.cfg.Cluster.Emit(ctx, cluster.Event{Type: "restore_finished", Message: "the restore is finished"})
	m.cfg.Sandboxes.Checkpoints.SweepAll(ctx)
	return nil
}
