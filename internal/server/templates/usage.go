package templates

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// meteredRecords counts templates and snapshots in their project's quota, and indexes them. Every write passes through it, and one that
// does not fit fails with ErrExhausted and CodeQuota.
type meteredRecords struct {
	TemplateRecords
	cluster *cluster.Cluster

	// mu is held during each write, so that usage changes in the same order as the records. It is acquired before the index and quota
	// locks.
	mu       sync.Mutex
	projects map[types.Project]*usage
	index    index
}

// The records of a project's templates and snapshots may have maxRecordBytes, and recordAllowance more for each of them. They contain
// commands and variables, and share the store with all other data.
const (
	maxRecordBytes  = 64 << 20
	recordAllowance = 3 << 10
)

// load reads the stored templates.
func (m *meteredRecords) load(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	all, err := m.Templates(ctx)
	if err != nil {
		return fmt.Errorf("count templates in quotas: %w", err)
	}
	retained, err := m.RetainedImages(ctx)
	if err != nil {
		return fmt.Errorf("count images in quotas: %w", err)
	}
	m.index.reset(all)
	for p, u := range m.projects {
		m.cluster.Quotas.ForceChargeDisk(p, -u.charged)
	}
	clear(m.projects)
	for i := range all {
		m.usageOf(all[i].Project).replace(all[i].ID, footprintOf(&all[i]))
	}
	for p, sizes := range retained {
		m.usageOf(p).stored = sizes
		for digest, size := range sizes {
			m.usageOf(p).refer(imageRef{digest: digest, bytes: size}, 0)
		}
	}
	for p := range m.projects {
		m.commit(ctx, p)
	}
	return nil
}

// recount releases the images whose last sandbox has exited.
func (m *meteredRecords) recount(ctx context.Context) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for p := range m.projects {
		m.commit(ctx, p)
	}
}

// usageOf requires mu.
func (m *meteredRecords) usageOf(p types.Project) *usage {
	if m.projects[p] == nil {
		m.projects[p] = newUsage()
	}
	return m.projects[p]
}

// dropUnused stops counting the images that neither a record nor a sandbox uses, and returns them. It requires mu.
func (m *meteredRecords) dropUnused(p types.Project) (dropped []imageRef) {
	u := m.usageOf(p)
	unused := maps.Clone(u.retained)
	maps.DeleteFunc(unused, func(digest string, _ int64) bool { return u.images[digest].refs > 0 })
	if len(unused) == 0 || m.cluster.UsageIncomplete() { // a node that has not reported yet may use them
		return nil
	}
	first, _ := cluster.Bounds()
	m.cluster.Index.Scan(false, first, func(e *cluster.Entry) bool {
		if e.Sandbox.Project == p && !e.Sandbox.Gone() {
			delete(unused, e.Sandbox.ImageDigest)
		}
		return true
	})
	for digest := range unused {
		dropped = append(dropped, u.drop(digest))
	}
	return dropped
}

// commit charges a project's usage, and stores its retained images so that they still count after a restart. It requires mu.
func (m *meteredRecords) commit(ctx context.Context, p types.Project) {
	m.dropUnused(p)
	u := m.usageOf(p)
	if !maps.Equal(u.stored, u.retained) {
		next := maps.Clone(u.retained)
		if err := m.PutRetainedImages(context.WithoutCancel(ctx), p, next); err != nil { // the next recount retries
			m.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "retained images not recorded", slog.String("project", p.String()), cluster.ErrAttr(err))
		} else {
			u.stored = next
		}
	}
	m.cluster.Quotas.ForceChargeDisk(p, u.diskBytes()-u.charged)
	u.charged = u.diskBytes()
}

// write is a change of one template that is part of its project's usage, and is not stored yet.
type write struct {
	project       types.Project
	undo, release func()
}

// admit reserves what a new or changed template needs. It requires mu.
func (m *meteredRecords) admit(t *types.Template) (*write, error) {
	u, id, after := m.usageOf(t.Project), t.ID, footprintOf(t)
	added := slices.DeleteFunc(slices.Clone(after.images), func(im imageRef) bool { return u.images[im.digest].bytes > 0 })
	before := u.replace(id, after)
	dropped := m.dropUnused(t.Project)
	undo := func() {
		for _, im := range dropped {
			u.refer(im, 0)
		}
		u.replace(id, before)
		for _, im := range added {
			u.drop(im.digest)
		}
	}
	limit := maxRecordBytes + recordAllowance*len(u.templates)
	if u.recordBytes > limit && after.recordBytes > before.recordBytes && after.unfinished >= before.unfinished { // the result of a build is always recorded
		undo()
		return nil, errdefs.WithCode(errdefs.CodeQuota, errdefs.Exhaustedf(
			"project %s has reached the limit of %d MiB for the settings of templates and snapshots; remove some first", t.Project, limit>>20))
	}
	release, err := m.cluster.Quotas.HoldDisk(t.Project, "", max(0, u.diskBytes()-u.charged))
	if err != nil {
		undo()
		return nil, err
	}
	return &write{project: t.Project, undo: undo, release: release}, nil
}

// checkCount checks that a project may have another template or snapshot. It requires mu.
func (m *meteredRecords) checkCount(t *types.Template) error {
	kind := footprintOf(t).kind
	if limit := m.cluster.Limits.MaxOf(kind); m.usageOf(t.Project).counts[kind] >= limit {
		return cluster.TooMany(t.Project, kind, limit)
	}
	return nil
}

// finish counts a write if it may have been stored, and releases its reservation. w may be nil. It requires mu.
func (m *meteredRecords) finish(ctx context.Context, w *write, stored bool) {
	if w == nil {
		return
	}
	if stored {
		m.commit(ctx, w.project)
	} else {
		w.undo()
	}
	w.release()
}

// CreateTemplate implements TemplateRecords.
func (m *meteredRecords) CreateTemplate(ctx context.Context, t types.Template) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkCount(&t); err != nil {
		return err
	}
	w, err := m.admit(&t)
	if err == nil {
		err = m.TemplateRecords.CreateTemplate(context.WithoutCancel(ctx), t) // a canceled write could be stored and not counted
	}
	m.index.record(t.ID, t, err)
	m.finish(ctx, w, err == nil || errors.Is(err, store.ErrUnconfirmed))
	return err
}

// UpdateTemplate implements TemplateRecords.
func (m *meteredRecords) UpdateTemplate(ctx context.Context, id types.TemplateID, change func(*types.Template) error) (types.Template, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var w *write
	t, err := m.TemplateRecords.UpdateTemplate(context.WithoutCancel(ctx), id, func(t *types.Template) (err error) {
		m.finish(ctx, w, false) // of an earlier attempt
		w = nil
		if err = change(t); err == nil {
			w, err = m.admit(t)
		}
		return err
	})
	m.index.record(id, t, err)
	m.finish(ctx, w, err == nil || errors.Is(err, store.ErrUnconfirmed))
	return t, err
}

// DeleteTemplate implements TemplateRecords.
func (m *meteredRecords) DeleteTemplate(ctx context.Context, id types.TemplateID) (types.Template, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.deleteLocked(ctx, id)
}

// deleteLocked requires mu.
func (m *meteredRecords) deleteLocked(ctx context.Context, id types.TemplateID) (types.Template, error) {
	t, err := m.TemplateRecords.DeleteTemplate(context.WithoutCancel(ctx), id)
	if m.index.record(id, types.Template{}, err); err == nil {
		m.usageOf(t.Project).replace(id, footprint{})
		m.commit(ctx, t.Project)
	}
	return t, err
}
