// Package secrets stores the secrets of projects. Only Value and RegistryLogin return a secret's value, and no API route may expose it.
//
// A Manager is safe for concurrent use. Lock order: writeMu, which is held across writes to the store, then mu, which guards the cache.
package secrets

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Config has the dependencies of a Manager.
type Config struct {
	// Store is nil on a node, which then has no secrets.
	Store *store.Store
	// Limit is the maximum number of secrets per project.
	Limit int
	// CheckProject returns ErrNotFound for a project that does not exist.
	CheckProject func(context.Context, types.Project) error
	// Changed is called after a secret was created, rotated or deleted, without locks.
	Changed func(ctx context.Context, p types.Project, name string)
}

// Manager creates, rotates and deletes secrets. Its methods apply to the project of the context's scope.
type Manager struct {
	cfg Config

	writeMu sync.Mutex
	// records are named by Project.NameKey.
	records documents.Collection[string, record]
}

// New returns a Manager with the stored secrets.
func New(ctx context.Context, cfg Config) (*Manager, error) {
	m := &Manager{cfg: cfg}
	return m, m.records.Load(ctx, cfg.Store, "secrets")
}

// List returns the secrets, in order of project and name.
func (m *Manager) List(ctx context.Context) []Secret {
	var out []Secret
	scope := types.ScopeOf(ctx)
	for _, r := range m.records.Select(func(r record) bool { return scope.Sees(r.Project) }) {
		out = append(out, r.Secret)
	}
	slices.SortFunc(out, func(a, b Secret) int { return cmp.Or(cmp.Compare(a.Project, b.Project), cmp.Compare(a.Name, b.Name)) })
	return out
}

// Get returns a secret by name or ID. Errors: ErrNotFound.
func (m *Manager) Get(ctx context.Context, ref string) (Secret, error) {
	p := types.ScopeOf(ctx).Project()
	if r, ok := m.records.Get(p.NameKey(strings.ToLower(ref))); ok {
		return r.Secret, nil
	}
	if found := m.records.Select(func(r record) bool { return r.ID == ref && r.Project == p }); len(found) > 0 {
		return found[0].Secret, nil
	}
	return Secret{}, notFound(ref)
}

func notFound(ref string) error { return errdefs.NotFoundf("secret %.140q does not exist", ref) }

// Value returns a secret's value for requests to the hosts of a canonical pattern. Errors: ErrNotFound; ErrDenied if it is bound to others.
func (m *Manager) Value(p types.Project, name, pattern string) (string, error) {
	r, ok := m.records.Get(p.NameKey(name))
	if !ok {
		return "", notFound(name)
	}
	if r.Metadata[KeyRegistry] != "" {
		return "", errdefs.Deniedf("secret %q is a registry password, which sandboxes cannot use", name)
	}
	hosts, err := r.hosts()
	if err != nil || !slices.ContainsFunc(hosts, func(h string) bool { return types.PatternCovers(h, pattern) }) {
		return "", errdefs.Deniedf("secret %q is bound to other hosts than %s", name, pattern)
	}
	return r.Value, nil
}

// Create stores a new secret. Errors: ErrInvalid; ErrConflict if the name is taken or, with CodeSecretLimit, at the project's limit.
func (m *Manager) Create(ctx context.Context, name, value string, metadata map[string]string) (Secret, error) {
	name, err := ParseName(name)
	if err != nil {
		return Secret{}, err
	}
	return m.write(ctx, func() (Secret, error) {
		p, now := types.ScopeOf(ctx).Project(), time.Now().UTC()
		if err := m.cfg.CheckProject(ctx, p); err != nil {
			return Secret{}, err
		}
		if _, err := m.Get(ctx, name); err == nil {
			return Secret{}, errdefs.Conflictf("secret %s already exists in this project", name)
		}
		if len(m.List(types.InProject(ctx, p))) >= m.cfg.Limit {
			return Secret{}, errdefs.WithCode(errdefs.CodeSecretLimit, errdefs.Conflictf("project %s has reached the limit of %d secrets; remove one first", p, m.cfg.Limit))
		}
		s := Secret{ID: idPrefix + strings.ToLower(rand.Text()), Project: p, Name: name, Version: 1, Metadata: metadata, CreatedAt: now, UpdatedAt: now}
		return s, m.put(ctx, &record{s, trimValue(value)})
	})
}

// Rotate replaces a secret's value and, unless metadata is nil, its metadata. A reserved key stays unless metadata has it. Metadata cannot change
// without the value, so no caller can unbind a value that it does not know. Errors: ErrInvalid, ErrNotFound.
func (m *Manager) Rotate(ctx context.Context, ref, value string, metadata map[string]string) (Secret, error) {
	return m.write(ctx, func() (Secret, error) {
		s, err := m.Get(ctx, ref)
		if err != nil {
			return s, err
		}
		s.Version, s.UpdatedAt = s.Version+1, time.Now().UTC()
		if metadata != nil {
			old := s.Metadata
			s.Metadata = make(map[string]string)
			for _, key := range reservedKeys() {
				if value, ok := old[key]; ok {
					s.Metadata[key] = value
				}
			}
			maps.Copy(s.Metadata, metadata)
		}
		return s, m.put(ctx, &record{s, trimValue(value)})
	})
}

// Delete deletes a secret. Errors: ErrNotFound.
func (m *Manager) Delete(ctx context.Context, ref string) error {
	_, err := m.write(ctx, func() (Secret, error) {
		s, err := m.Get(ctx, ref)
		if err != nil {
			return s, err
		}
		return s, m.remove(ctx, &s)
	})
	return err
}

// Purge deletes the secrets of a project unless the project exists. Call it after deleting a project. Also call it before creating one, so
// that a project inherits nothing from an interrupted deletion.
func (m *Manager) Purge(ctx context.Context, p types.Project) error {
	m.writeMu.Lock()
	defer m.writeMu.Unlock()
	all := m.List(types.InProject(ctx, p))
	if len(all) == 0 {
		return nil
	}
	if err := m.cfg.CheckProject(ctx, p); !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	for i := range all {
		if err := m.remove(ctx, &all[i]); err != nil {
			return err
		}
	}
	return nil
}

// write runs one change at a time, and announces it.
func (m *Manager) write(ctx context.Context, change func() (Secret, error)) (Secret, error) {
	if m.cfg.Store == nil {
		return Secret{}, errdefs.Unsupportedf("only a server stores secrets: send the request to the server")
	}
	m.writeMu.Lock()
	s, err := change()
	m.writeMu.Unlock()
	if err != nil {
		return Secret{}, err
	}
	m.cfg.Changed(ctx, s.Project, s.Name)
	return s, nil
}

func (m *Manager) put(ctx context.Context, r *record) error {
	if err := r.check(); err != nil {
		return err
	}
	if err := m.records.Put(ctx, r.Project.NameKey(r.Name), *r); err != nil {
		return fmt.Errorf("store secret %s: %w", r.Name, err)
	}
	return nil
}

func (m *Manager) remove(ctx context.Context, s *Secret) error {
	if err := m.records.DeleteRecord(ctx, s.Project.NameKey(s.Name)); err != nil {
		return fmt.Errorf("delete secret %s: %w", s.Name, err)
	}
	return nil
}
