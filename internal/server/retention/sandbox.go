package retention

import (
	"context"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// ownPeriod is how long one sandbox may stay paused. The server stores it, because a change to a paused sandbox's record would outdate its
// replicas.
type ownPeriod struct {
	Period time.Duration `json:"period"`
	// Since is when it was set. The period starts no earlier.
	Since time.Time `json:"since"`
}

// SandboxPeriod returns a sandbox's own period, or 0.
func (m *Manager) SandboxPeriod(id types.SandboxID) time.Duration {
	own, _ := m.own.Get(id)
	return own.Period
}

// CheckSandboxPeriods reports whether sandboxes can have their own periods. Errors: ErrUnsupported on a node.
func (m *Manager) CheckSandboxPeriods() error {
	if m.cfg.Store == nil {
		return errdefs.Unsupportedf("only the cluster's server stores the retention periods of sandboxes: send the request to it")
	}
	return nil
}

// SetSandboxPeriod sets how long a sandbox may stay paused, from now on; 0 removes the limit. Its project's rule applies too.
// Errors: ErrNotFound, ErrConflict if its deletion is already due, ErrUnsupported on a node, ErrUnavailable.
func (m *Manager) SetSandboxPeriod(ctx context.Context, id types.SandboxID, period time.Duration) error {
	if err := m.CheckSandboxPeriods(); err != nil {
		return err
	}
	if _, err := m.cfg.Sandboxes.Get(ctx, id); err != nil { // before the lock, which another project must not take
		return err
	}
	if err := cluster.CheckSandbox(id); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, m.cfg.Cluster.Limits.CreateDeadline)
	defer cancel()
	release, err := m.cfg.Cluster.Locks.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	before, _ := m.own.Get(id)
	if err := m.own.Put(ctx, id, ownPeriod{Period: period, Since: time.Now().UTC()}); err != nil {
		return fmt.Errorf("store the retention period of sandbox %s: %w", id, err)
	}
	if box, _ := m.cfg.Cluster.Index.Get(id); isDue(m.sandboxDeleteAt(&box, before), time.Now()) { // the collector may have decided already
		return errdefs.Conflictf("the retention period of sandbox %s has ended, so it may be deleted", id)
	}
	return nil
}

// forgetOwnPeriods deletes the periods of the sandboxes that no longer exist.
func (m *Manager) forgetOwnPeriods(ctx context.Context) error {
	all := m.own.All()
	if len(all) == 0 || m.cfg.Cluster.Nodes.HasUnseen() {
		return nil
	}
	for _, e := range m.cfg.Cluster.Index.Entries() {
		if mayRun(e) {
			delete(all, e.Sandbox.ID)
		}
	}
	for id := range all {
		if err := m.cfg.Cluster.MayDelete(ctx); err != nil {
			return err
		}
		if err := m.own.DeleteRecord(ctx, id); unlessChanged(err) != nil {
			return err
		}
	}
	return nil
}
