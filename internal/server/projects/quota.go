package projects

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/quota"
)

// QuotaChange lists the limits of a project's quota to update.
type QuotaChange quota.Change

// Load applies the stored quotas and CPU time counters. It must be called before anything is created.
func (ps *Manager) Load(ctx context.Context) error {
	if ps.records == nil {
		return nil
	}
	all, err := ps.records.ProjectQuotas(ctx)
	if err != nil {
		return fmt.Errorf("read the quotas: %w", err)
	}
	for p, q := range all {
		ps.cluster.Quotas.Set(p, q)
	}
	if err := errors.Join(ps.loadDefaults(ctx), ps.loadShared(ctx)); err != nil {
		return err
	}
	if err := ps.migrateImageNames(ctx); err != nil || ps.usage == nil {
		return err
	}
	runs, err := ps.usage.CountedRuns(ctx)
	if err != nil { // only affects guests that are running now
		ps.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "CPU time counters not loaded; running guests may be counted twice", cluster.ErrAttr(err))
	}
	ps.cluster.CPUTime.Load(runs)
	for _, r := range slices.Backward(runs) {
		if r.Sandbox == lastWrite {
			ps.cluster.Quotas.CountSince(r.At)
			break
		}
	}
	return nil
}

// SetQuota changes a project's quota. Running sandboxes and VMs are not affected. Errors: ErrInvalid, ErrNotFound.
func (ps *Manager) SetQuota(ctx context.Context, name string, change QuotaChange) (Project, error) {
	if err := ps.requireServer(); err != nil {
		return Project{}, err
	}
	p := types.ParseProject(name)
	ps.changing.Lock()
	defer ps.changing.Unlock()
	q, _ := ps.cluster.Quotas.Of(p)
	if err := quota.Change(change).Apply(&q); err != nil {
		return Project{}, err
	}
	if err := ps.records.PutProjectQuota(ctx, p, q); err != nil {
		return Project{}, err
	}
	ps.cluster.Quotas.Set(p, q)
	ps.cluster.Emit(ctx, cluster.Event{Type: "project_quota", Message: fmt.Sprintf("quota of project %s changed", p), Fields: map[string]string{"name": p.String()}})
	return ps.Get(ctx, name)
}
