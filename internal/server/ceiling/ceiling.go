// Package ceiling stores the outbound ceilings of projects, and applies them to the sandboxes and VMs that already exist. The packages that
// create sandboxes, builds and VMs, or change their rules, read cluster.Ceilings themselves.
//
// A Manager is safe for concurrent use. writeMu is held across writes to the store, and mu guards the pending guests. They are never nested.
package ceiling

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/vms"
)

const (
	retryInterval = 10 * time.Second
	maxConcurrent = 32
)

// Config has the dependencies of a Manager.
type Config struct {
	Cluster   *cluster.Cluster
	Sandboxes *sandboxes.Manager
	VMs       *vms.Manager
}

// Manager changes and enforces ceilings.
type Manager struct {
	cfg  Config
	wake chan struct{}
	// confirmed has the projects whose ceiling was set since this server started.
	confirmed sync.Map

	mu sync.Mutex
	// pending has the sandboxes and VMs that may exceed their ceiling. The value is true after a failed attempt.
	pending map[types.SandboxID]bool
}

// New returns a Manager that will apply the stored ceilings.
func New(ctx context.Context, cfg Config) *Manager {
	m := &Manager{cfg: cfg, wake: make(chan struct{}, 1), pending: make(map[types.SandboxID]bool)}
	if !cfg.Cluster.Ceilings.IsPersistent() {
		return m
	}
	for name := range cfg.Cluster.Ceilings.All() {
		for _, id := range m.guestsOf(ctx, types.ParseProject(name)) {
			m.queue(id, false)
		}
	}
	cfg.Cluster.Index.Watch(func(e *cluster.Entry) {
		if box := &e.Sandbox; box.State == types.StateRunning && cfg.Cluster.Ceilings.Of(box.Project) != nil {
			m.queue(box.ID, false) // it may have been paused, offline or starting when the ceiling changed
		}
	})
	return m
}

// Set replaces a project's ceiling, and narrows the rules of its running sandboxes and its VMs. nil removes the ceiling, and widens no rules.
// Errors: ErrInvalid; ErrUnavailable if the ceiling is stored, but Run has to retry a guest.
func (m *Manager) Set(ctx context.Context, p types.Project, c *types.EgressCeiling) error {
	if !m.cfg.Cluster.Ceilings.IsPersistent() {
		return errdefs.Unsupportedf("projects are managed by the cluster's server; send the request there")
	}
	if err := c.Check(); err != nil {
		return err
	}
	if c == nil && m.cfg.Cluster.Ceilings.Of(p) == nil {
		m.confirmed.Store(p, true)
		return nil
	}
	if err := m.cfg.Cluster.Ceilings.Set(ctx, p, c); err != nil {
		return fmt.Errorf("store the outbound ceiling of project %s: %w", p, err)
	}
	m.confirmed.Store(p, true)
	m.cfg.Cluster.Emit(ctx, cluster.Event{Type: "project_ceiling", Message: fmt.Sprintf("outbound ceiling of project %s changed", p), Fields: map[string]string{"name": p.String()}})
	if err := m.narrow(ctx, m.guestsOf(ctx, p)); err != nil {
		return errdefs.Unavailablef("the ceiling is stored, but not yet applied to every sandbox and VM; the server retries: %v", err)
	}
	return nil
}

// IsConfirmed reports whether a project's ceiling is known to be newer than any restored backup.
func (m *Manager) IsConfirmed(p types.Project) bool {
	_, confirmed := m.confirmed.Load(p)
	return confirmed
}

// isDeferred reports whether a sandbox retains its rules until a restore is finished. Raising the ceiling would not bring them back.
func (m *Manager) isDeferred(ctx context.Context, id types.SandboxID) bool {
	box, _ := m.cfg.Cluster.Index.Get(id)
	return !types.VMID(id).Valid() && m.cfg.Cluster.MayDelete(ctx) != nil && !m.IsConfirmed(box.Project)
}

func (m *Manager) guestsOf(ctx context.Context, p types.Project) (ids []types.SandboxID) {
	for _, e := range m.cfg.Cluster.Index.Entries() {
		if e.Sandbox.Project == p && e.Sandbox.State == types.StateRunning {
			ids = append(ids, e.Sandbox.ID)
		}
	}
	for _, v := range m.cfg.VMs.List(types.InProject(ctx, p)) {
		ids = append(ids, types.SandboxID(v.ID))
	}
	return ids
}

// narrow applies the ceilings to guests. It queues those that fail, and returns the first error.
func (m *Manager) narrow(ctx context.Context, ids []types.SandboxID) error {
	ctx = types.InCluster(ctx)
	var g errgroup.Group
	g.SetLimit(maxConcurrent)
	for _, id := range ids {
		if m.isDeferred(ctx, id) {
			m.queue(id, true)
			continue
		}
		g.Go(func() (err error) {
			if vm := types.VMID(id); vm.Valid() {
				err = m.cfg.VMs.ApplyCeiling(ctx, vm)
			} else {
				err = m.cfg.Sandboxes.ApplyCeiling(ctx, id)
			}
			if err == nil || errors.Is(err, errdefs.ErrNotFound) {
				return nil
			}
			m.queue(id, true)
			return err
		})
	}
	return g.Wait()
}

// queue does not block.
func (m *Manager) queue(id types.SandboxID, failed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pending[id] = failed
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// Run applies the ceilings to pending guests until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for {
		retries := false
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		case <-tick.C:
			retries = true
		}
		if err := m.narrow(ctx, m.take(retries)); err != nil && ctx.Err() == nil {
			m.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelWarn, "outbound ceiling not applied, retrying", cluster.ErrAttr(err))
		}
	}
}

func (m *Manager) take(retries bool) (ids []types.SandboxID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, failed := range m.pending {
		if retries || !failed {
			ids = append(ids, id)
			delete(m.pending, id)
		}
	}
	return ids
}
