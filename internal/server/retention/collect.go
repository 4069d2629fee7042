package retention

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	collectInterval = 10 * time.Second
	maxConcurrent   = 4
)

// Run stores uses and deletes unused objects until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	var saver sync.WaitGroup
	defer saver.Wait()
	saver.Go(func() { m.repeat(ctx, m.wake, m.save) }) // so that a long collection delays no write
	m.repeat(ctx, nil, m.collect)
}

func (m *Manager) repeat(ctx context.Context, wake <-chan struct{}, step func(context.Context) error) {
	tick := time.NewTicker(collectInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-tick.C:
		}
		if err := step(ctx); err != nil && ctx.Err() == nil {
			m.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelWarn, "retention rules not applied, retrying", cluster.ErrAttr(err))
		}
	}
}

func (m *Manager) save(ctx context.Context) error {
	m.mu.Lock()
	unsaved := maps.Clone(m.unsaved)
	m.mu.Unlock()
	for key, at := range unsaved {
		if err := m.uses.Put(ctx, key, at); err != nil {
			return err
		}
		m.mu.Lock()
		if m.unsaved[key].Equal(at) {
			delete(m.unsaved, key)
		}
		m.mu.Unlock()
	}
	return nil
}

func (m *Manager) collect(ctx context.Context) error {
	switch cl := m.cfg.Cluster; {
	case !cl.Defaults.HasRetention() && len(m.own.All()) == 0:
	case cl.Restoring.Load():
		m.record(keyRestore, collectInterval)
	case !cl.UsageIncomplete():
		return errors.Join(m.collectTemplates(ctx), m.collectSandboxes(ctx), m.forgetOwnPeriods(ctx))
	}
	return nil
}

func isDue(at, now time.Time) bool { return !at.IsZero() && !at.After(now) }

// unlessChanged drops the error for an object that was used or deleted meanwhile.
func unlessChanged(err error) error {
	if errors.Is(err, errdefs.ErrConflict) || errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	return err
}

func (m *Manager) collectSandboxes(ctx context.Context) error {
	var g errgroup.Group
	g.SetLimit(maxConcurrent)
	awaited := m.cfg.Cluster.Queue.InUse()
	for _, e := range m.cfg.Cluster.Index.Entries() {
		if box := &e.Sandbox; isDue(m.SandboxDeleteAt(box), time.Now()) && !awaited[string(box.ID)] && m.cfg.Cluster.Nodes.IsReporting(box.NodeID) {
			g.Go(func() error {
				reason := "paused for longer than its project's retention period"
				if m.SandboxPeriod(box.ID) > 0 {
					reason = "paused for longer than its retention period"
				}
				return unlessChanged(m.cfg.Sandboxes.KillUnchanged(ctx, box, reason))
			})
		}
	}
	return g.Wait()
}

func mayRun(e *cluster.Entry) bool { return !e.Sandbox.Gone() || cluster.IsLostWithNode(e) }

// inUse returns the IDs that waiting requests use, and those of the templates of workshops and of sandboxes that can still run.
func (m *Manager) inUse(ctx context.Context) (map[string]bool, error) {
	busy := m.cfg.Cluster.Queue.InUse()
	for _, e := range m.cfg.Cluster.Index.Entries() {
		if mayRun(e) {
			busy[string(e.Sandbox.TemplateID)] = true
		}
	}
	if m.cfg.Store == nil {
		return busy, nil
	}
	for _, w := range m.cfg.Store.Workshops() {
		if w.Template == "" {
			continue
		}
		t, err := m.cfg.Templates.GetTemplate(types.InProject(ctx, w.Project), w.Template)
		if unlessChanged(err) != nil {
			return nil, err
		}
		busy[string(t.ID)] = true
	}
	return busy, nil
}

// isOutlivedBySource reports whether a sandbox could still roll back to a snapshot after the snapshot's date.
func (m *Manager) isOutlivedBySource(t *types.Template, busy map[string]bool) bool {
	return t.Kind == types.TemplateSnapshot && slices.ContainsFunc(t.Builds, func(b types.Build) bool {
		box, known := m.cfg.Cluster.Index.Get(types.SandboxID(b.Source))
		if !known || box.Gone() && !m.cfg.Sandboxes.MayReturn(&box) {
			return false
		}
		at := m.SandboxDeleteAt(&box)
		return at.IsZero() || at.After(m.TemplateDeleteAt(t)) || busy[b.Source]
	})
}

func (m *Manager) collectTemplates(ctx context.Context) error {
	stale, now := m.uses.All(), time.Now()
	delete(stale, keyRestore)
	complete := !m.cfg.Cluster.Nodes.HasUnseen()
	all, listErr := m.cfg.Templates.Select(ctx, templates.All())
	busy, err := m.inUse(ctx)
	if err := cmp.Or(listErr, err, m.cfg.Cluster.MayDelete(ctx)); err != nil {
		return err
	}
	for i := range all {
		t := &all[i]
		delete(stale, string(t.ID))
		if busy[string(t.ID)] || m.isOutlivedBySource(t, busy) {
			err = cmp.Or(err, m.Use(t))
		} else if complete && isDue(m.TemplateDeleteAt(t), now) {
			err = cmp.Or(err, unlessChanged(m.deleteTemplate(ctx, t.ID, now)))
		}
	}
	for key := range stale {
		if err := m.uses.DeleteRecord(ctx, key); unlessChanged(err) != nil {
			return err
		}
	}
	return err
}

// deleteTemplate decides again, so that a concurrent use or change either prevents the deletion or fails.
func (m *Manager) deleteTemplate(ctx context.Context, id types.TemplateID, now time.Time) error {
	err := m.cfg.Templates.DeleteUnused(ctx, id, func(t *types.Template) bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		if isDue(m.templateDeleteAt(t), now) {
			m.deleting = id
		}
		return m.deleting == id
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deleting = ""
	return err
}
