package templates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Key selects templates from the index.
type Key struct{ kind, value string }

// Trait is a property of few templates, for which a loop would otherwise read all of them.
type Trait string

// The traits.
const (
	// Placed templates have a placement or scheduling constraints, or are snapshots.
	Placed Trait = "placed"
	// Checkpointed templates have a build with a checkpoint.
	Checkpointed Trait = "checkpointed"
	// Unsettled templates cache an image name, and have anything but one ready build with an origin.
	Unsettled Trait = "unsettled"

	traitShared       Trait = "shared"
	traitUnfinished   Trait = "unfinished"
	traitUnconfigured Trait = "unconfigured"
	traitOldAgent     Trait = "old agent"
)

// With selects the templates that have a trait.
func With(t Trait) Key { return Key{"trait", string(t)} }

// WithID selects one template.
func WithID(id types.TemplateID) Key { return Key{kindID, string(id)} }

// Using selects the templates that have a build with an ID or an image digest.
func Using(data string) Key { return Key{"data", data} }

// UsingAny is Using for each key of a map.
func UsingAny[V any](data map[string]V) []Key {
	keys := make([]Key, 0, len(data))
	for what := range data {
		keys = append(keys, Using(what))
	}
	return keys
}

// VisibleIn selects the templates that belong to a scope.
func VisibleIn(s types.Scope) Key {
	if s.SingleProject() {
		return inProject(s.Project())
	}
	return All()
}

// All selects all templates.
func All() Key { return Key{} }

const kindID = "id"

func inProject(p types.Project) Key { return Key{"project", string(p)} }
func sharedAs(name string) Key      { return Key{"shared", name} }

// withAlias selects the template of a build that was merged or retired.
func withAlias(build string) Key { return Key{"alias", build} }

func keysOf(t *types.Template) []Key {
	keys := []Key{All(), inProject(t.Project)}
	addIf := func(has bool, k Key) {
		if has {
			keys = append(keys, k)
		}
	}
	addIf(isShared(t), With(traitShared))
	for _, name := range t.Names {
		addIf(isShared(t) && !t.PublicByID, sharedAs(name))
	}
	addIf(t.Kind == types.TemplateSnapshot || t.Placement != nil || t.NodeSelector+t.NodeAffinity+t.Tolerations != "", With(Placed))
	addIf(IsImage(t) && (len(t.Builds) != 1 || !CanPull(&t.Builds[0])), With(Unsettled))
	addIf(hasOldAgent(t), With(traitOldAgent))
	for _, b := range t.Builds {
		keys = append(keys, Using(b.ID))
		addIf(b.ImageDigest != "", Using(b.ImageDigest))
		addIf(!ended(b), With(traitUnfinished))
		addIf(b.Checkpoint != "", With(Checkpointed))
		addIf(t.Kind == types.TemplateBuilt && b.State == types.BuildReady && b.Config == nil, With(traitUnconfigured))
	}
	for i, b := range slices.Concat(t.Retired, t.Builds) {
		addIf(i < len(t.Retired), withAlias(b.ID))
		for _, id := range b.Merged {
			keys = append(keys, withAlias(id))
		}
	}
	return keys
}

// index has all templates in memory. Only the leader writes templates, and each write passes through meteredRecords. Its records are
// replaced, never modified. No call is made under mu.
type index struct {
	mu    sync.RWMutex
	byID  map[types.TemplateID]*types.Template
	byKey map[Key]map[*types.Template]struct{}
	// unconfirmed has the times of writes that the store may still apply.
	unconfirmed map[types.TemplateID]time.Time
}

// unconfirmedFor is how long each query reads the template of such a write from the store.
const unconfirmedFor = 5 * time.Minute

func (x *index) reset(all []types.Template) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.byID, x.byKey, x.unconfirmed = map[types.TemplateID]*types.Template{}, map[Key]map[*types.Template]struct{}{}, map[types.TemplateID]time.Time{}
	for _, t := range all {
		x.add(t)
	}
}

// add requires mu.
func (x *index) add(t types.Template) {
	t.Names, t.Builds, t.Tags = slices.Clone(t.Names), slices.Clone(t.Builds), maps.Clone(t.Tags)
	x.byID[t.ID] = &t
	for _, k := range keysOf(&t) {
		if x.byKey[k] == nil {
			x.byKey[k] = map[*types.Template]struct{}{}
		}
		x.byKey[k][&t] = struct{}{}
	}
}

// record applies a write that has returned err. After a deletion, t is the zero value.
func (x *index) record(id types.TemplateID, t types.Template, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if errors.Is(err, store.ErrUnconfirmed) {
		x.unconfirmed[id] = time.Now()
	}
	if err != nil {
		return
	}
	if time.Since(x.unconfirmed[id]) > unconfirmedFor {
		delete(x.unconfirmed, id)
	}
	if old := x.byID[id]; old != nil {
		for _, k := range keysOf(old) {
			if delete(x.byKey[k], old); len(x.byKey[k]) == 0 {
				delete(x.byKey, k)
			}
		}
	}
	if delete(x.byID, id); t.ID != "" {
		x.add(t)
	}
}

// query calls read under the index's lock, after it has caught up with unconfirmed writes.
func (m *meteredRecords) query(ctx context.Context, read func(*index)) error {
	x := &m.index
	x.mu.RLock()
	ids := slices.Collect(maps.Keys(x.unconfirmed))
	x.mu.RUnlock()
	for _, id := range ids {
		if err := m.reread(ctx, id); err != nil {
			return fmt.Errorf("read template %s: %w", id, err)
		}
	}
	x.mu.RLock()
	defer x.mu.RUnlock()
	read(x)
	return nil
}

func (m *meteredRecords) reread(ctx context.Context, id types.TemplateID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	t, err := m.Template(ctx, string(id))
	if errors.Is(err, errdefs.ErrNotFound) || err == nil && t.ID != id {
		t, err = types.Template{}, nil
	}
	m.index.record(id, t, err)
	return err
}

// Select returns the templates of all projects that match any key, oldest first. Its cost depends only on the keys and the result.
// Callers must not modify the slices and maps of a template.
func (ts *templates) Select(ctx context.Context, keys ...Key) ([]types.Template, error) {
	var found []*types.Template
	err := ts.metered.query(ctx, func(x *index) {
		for _, k := range keys {
			if t := x.byID[types.TemplateID(k.value)]; k.kind == kindID && t != nil {
				found = append(found, t)
			}
			found = slices.AppendSeq(found, maps.Keys(x.byKey[k]))
		}
	})
	slices.SortFunc(found, func(a, b *types.Template) int {
		return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.ID, b.ID))
	})
	out := make([]types.Template, 0, len(found))
	for _, t := range slices.Compact(found) {
		out = append(out, *t)
	}
	return out, err
}

// Count returns how many templates match a key, which must not be from WithID.
func (ts *templates) Count(ctx context.Context, k Key) (n int, err error) {
	err = ts.metered.query(ctx, func(x *index) { n = len(x.byKey[k]) })
	return n, err
}

// needsImage reports whether a build uses an image, or one of some templates has a running build, which may produce it.
func (ts *templates) needsImage(ctx context.Context, digest string, owners ...string) (needed bool, err error) {
	err = ts.metered.query(ctx, func(x *index) {
		needed = len(x.byKey[Using(digest)]) > 0 || slices.ContainsFunc(owners, func(id string) bool { return isBuilding(x.byID[types.TemplateID(id)]) })
	})
	return needed, err
}

func isBuilding(t *types.Template) bool {
	return t != nil && slices.ContainsFunc(t.Builds, func(b types.Build) bool { return b.State == types.BuildBuilding })
}
