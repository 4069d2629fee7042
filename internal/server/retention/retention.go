// Package retention deletes the paused sandboxes, snapshots and templates that were unused for longer than their project's rules allow.
//
// It owns the times at which templates and snapshots were last used, and records them only in projects with a rule. It also owns the periods
// of single sandboxes. A sandbox has the time of its pause in its own record.
//
// A Manager is safe for concurrent use. Its mutex is last in the lock order, and is never held across a call.
package retention

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const (
	// startGrace delays deletions after the server starts, because nothing could be used while it was down.
	startGrace = 10 * time.Minute
	// A use is rounded up by 1/roundingShare of the period, and by at most maxRounding. Further uses until then need no write.
	roundingShare = 100
	maxRounding   = time.Hour
	// keyRestore is the record of the last restore. That counts as a use of everything, because the backup lacks later uses and rules.
	keyRestore = "restore"
)

// Config has the dependencies of a Manager.
type Config struct {
	Cluster   *cluster.Cluster
	Templates *templates.Manager
	Sandboxes *sandboxes.Manager
	// Store is nil on a node, which has no rules.
	Store *store.Store
}

// Manager applies the retention rules of all projects.
type Manager struct {
	cfg  Config
	wake chan struct{}
	// uses has the last uses by template ID.
	uses documents.Collection[string, time.Time]
	own  documents.Collection[types.SandboxID, ownPeriod]

	mu sync.Mutex
	// unsaved has the uses that are not stored yet.
	unsaved map[string]time.Time
	// deleting is the template that can no longer be used.
	deleting types.TemplateID
}

// New loads the stored uses and periods.
func New(ctx context.Context, cfg Config) (*Manager, error) {
	m := &Manager{cfg: cfg, wake: make(chan struct{}, 1), unsaved: map[string]time.Time{}}
	if err := errors.Join(m.uses.Load(ctx, cfg.Store, "template-uses"), m.own.Load(ctx, cfg.Store, "sandbox-retention")); err != nil {
		return nil, err
	}
	if cfg.Cluster.Restoring.Load() {
		m.record(keyRestore, 0)
	}
	return m, nil
}

// lastUse requires mu.
func (m *Manager) lastUse(key string) time.Time {
	at, unsaved := m.unsaved[key]
	if !unsaved {
		at, _ = m.uses.Get(key)
	}
	return at
}

// SandboxDeleteAt returns when a sandbox is deleted unless it is resumed, or the zero time.
func (m *Manager) SandboxDeleteAt(b *types.Sandbox) time.Time {
	if b.State != types.StatePaused {
		return time.Time{}
	}
	own, _ := m.own.Get(b.ID)
	return m.sandboxDeleteAt(b, own)
}

// sandboxDeleteAt returns the earlier of the dates from the project's rule and the sandbox's own period.
func (m *Manager) sandboxDeleteAt(b *types.Sandbox, own ownPeriod) time.Time {
	if b.State != types.StatePaused || b.Interrupted || m.isSeat(b) {
		return time.Time{}
	}
	paused := m.cfg.Cluster.PausedAt(b)
	m.mu.Lock()
	defer m.mu.Unlock()
	at := m.deleteAt(m.cfg.Cluster.Defaults.Of(b.Project).Retention.Paused, paused)
	if own.Period > 0 {
		uses := append(m.commonUses(own.Period), own.Since, paused)
		if ownAt := slices.MaxFunc(uses, time.Time.Compare).Add(own.Period).UTC(); at.IsZero() || ownAt.Before(at) {
			return ownAt
		}
	}
	return at
}

// isSeat reports whether a workshop owns a sandbox. Any client can set KeyWorkshop, and seats from before 0.4 lack KeySeat.
func (m *Manager) isSeat(b *types.Sandbox) bool {
	if b.Metadata[types.KeyWorkshop] == "" || m.cfg.Store == nil {
		return false
	}
	return b.Metadata[types.KeySeat] != "" || slices.ContainsFunc(m.cfg.Store.Workshops(), func(w types.Workshop) bool {
		return slices.ContainsFunc(w.Participants, func(p types.Participant) bool { return p.Machine == string(b.ID) })
	})
}

// TemplateDeleteAt returns when a template or snapshot is deleted unless it is used, or the zero time.
func (m *Manager) TemplateDeleteAt(t *types.Template) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.templateDeleteAt(t)
}

// templateDeleteAt requires mu.
func (m *Manager) templateDeleteAt(t *types.Template) time.Time {
	uses := []time.Time{t.UpdatedAt, m.lastUse(string(t.ID))}
	for i := range t.Builds {
		b := &t.Builds[i]
		if b.State == types.BuildBuilding {
			return time.Time{}
		}
		uses = append(uses, b.CreatedAt, b.FinishedAt)
	}
	return m.deleteAt(m.ruleOf(t), uses...)
}

// deleteAt requires mu.
func (m *Manager) deleteAt(rule types.RetentionRule, uses ...time.Time) time.Time {
	return rule.DeleteAt(append(uses, m.commonUses(rule.Duration())...)...)
}

// commonUses returns the times that count as a use of everything with the given period. It requires mu.
func (m *Manager) commonUses(period time.Duration) []time.Time {
	return []time.Time{m.lastUse(keyRestore), m.cfg.Cluster.Started.Add(min(0, startGrace-period))}
}

func (m *Manager) ruleOf(t *types.Template) types.RetentionRule {
	switch rules := m.cfg.Cluster.Defaults.Of(t.Project).Retention; {
	case templates.IsManaged(t):
		return types.RetentionRule{}
	case t.Kind == types.TemplateSnapshot:
		return rules.Snapshots
	case slices.Contains(t.Names, templates.DefaultTemplate): // without it, the project's creates would get the cluster's
		return types.RetentionRule{}
	default:
		return rules.Templates
	}
}

// Use restarts the period of a template or snapshot. It does not block. Errors: ErrNotFound if the deletion has begun.
func (m *Manager) Use(t *types.Template) error {
	period := m.ruleOf(t).Duration()
	if period == 0 {
		return nil
	}
	if !m.record(string(t.ID), min(period/roundingShare, maxRounding)) {
		return errdefs.NotFoundf("template %q not found: it was unused, and is being deleted", templates.NameFor(*t, string(t.ID)))
	}
	return nil
}

// record queues a use for the store. It reports false if that is too late.
func (m *Manager) record(key string, rounding time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now().UTC(); now.After(m.lastUse(key)) {
		m.unsaved[key] = now.Add(rounding)
		select {
		case m.wake <- struct{}{}:
		default:
		}
	}
	return key != string(m.deleting)
}
