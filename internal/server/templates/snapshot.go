package templates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// Snapshot is one tag of a snapshot template and the build that it points to.
type Snapshot struct {
	Template types.Template
	Tag      string
	Build    types.Build
}

// ID returns the snapshot's template reference: NAME:TAG, or ID:TAG if it has no name.
func (s Snapshot) ID() string {
	if len(s.Template.Names) > 0 {
		return s.Template.Names[0] + ":" + s.Tag
	}
	return string(s.Template.ID) + ":" + s.Tag
}

// Names returns the snapshot's names, each with its tag.
func (s Snapshot) Names() []string {
	out := make([]string, 0, len(s.Template.Names))
	for _, n := range s.Template.Names {
		out = append(out, n+":"+s.Tag)
	}
	return out
}

// SnapshotBuild returns the build record for a checkpoint that a node took of a sandbox.
func SnapshotBuild(box types.Sandbox, tag string, p *agentv1.Checkpoint) types.Build {
	now := time.Now().UTC()
	return types.Build{
		ID: p.GetId(), State: types.BuildReady, Tags: []string{tag}, ImageDigest: p.GetImageDigest(),
		Checkpoint: wire.CheckpointKind(p.GetKind()), CheckpointBytes: p.GetBytes(), Resources: wire.ResourcesFromWire(p.GetResources()),
		Engine: box.Engine, Guest: wire.GuestFromWire(p.GetGuest()), Source: string(box.ID), Secure: box.Secure, CreatedAt: now, FinishedAt: now,
		Egress: box.OutboundRules().WithoutInjection(),
	}
}

// SnapshotOfBuild returns the snapshot that was recorded with a build ID. Errors: ErrNotFound.
func (c *Manager) SnapshotOfBuild(ctx context.Context, id string) (Snapshot, error) {
	t, b, err := c.findBuild(ctx, id)
	if err != nil || len(b.Tags) == 0 {
		return Snapshot{}, cmp.Or(err, noBuild(id))
	}
	return Snapshot{Template: t, Tag: b.Tags[0], Build: b}, nil
}

// CheckSnapshotName rejects a name that a snapshot cannot have. Call it before the checkpoint is taken.
func (c *Manager) CheckSnapshotName(ctx context.Context, name Name) error {
	if name.Key() == DefaultTemplate || isBuiltinName(name.Key()) {
		return notSnapshotName(name)
	}
	t, err := c.findOwn(ctx, name.Key())
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	if err == nil && t.Kind != types.TemplateSnapshot {
		return notSnapshotName(name)
	}
	return err
}

func notSnapshotName(name Name) error {
	return errdefs.Conflictf("name %q belongs to a template that is not a snapshot; choose another name", name)
}

// RecordSnapshot stores the record of a snapshot, under its name if it has one.
func (c *Manager) RecordSnapshot(ctx context.Context, name Name, b types.Build) (Snapshot, error) {
	for {
		t, err := c.putSnapshot(ctx, name, b)
		if !errors.Is(err, errRace) {
			return Snapshot{Template: t, Tag: name.Tag, Build: b}, err
		}
	}
}

func (c *Manager) putSnapshot(ctx context.Context, name Name, b types.Build) (types.Template, error) {
	t := types.Template{
		ID: types.NewTemplateID(), Kind: types.TemplateSnapshot, Project: types.ScopeOf(ctx).Project(), Names: []string{}, Builds: []types.Build{b},
		SourceSandbox: types.SandboxID(b.Source), CreatedAt: b.CreatedAt, UpdatedAt: b.CreatedAt,
	}
	setTag(&t, name.Tag, b.ID, b.CreatedAt)
	if name.Alias != "" {
		old, err := c.findOwn(ctx, name.Key())
		if err == nil {
			return c.addSnapshot(ctx, old.ID, name, b)
		}
		if !errors.Is(err, errdefs.ErrNotFound) {
			return types.Template{}, fmt.Errorf("find template %q: %w", name, err)
		}
		t.Names = []string{name.Key()}
	}
	defer c.cache.beginWrite()()
	err := c.Records.CreateTemplate(ctx, t)
	if errors.Is(err, errdefs.ErrConflict) {
		return types.Template{}, errRace
	}
	return t, err
}

// addSnapshot points a tag of a snapshot template to a new build, and frees the builds that no longer have a tag.
func (c *Manager) addSnapshot(ctx context.Context, id types.TemplateID, name Name, b types.Build) (types.Template, error) {
	t, err := c.changeTemplate(ctx, id, func(t *types.Template) error {
		if t.Kind != types.TemplateSnapshot {
			return notSnapshotName(name)
		}
		t.Builds = slices.Insert(t.Builds, 0, b)
		setTag(t, name.Tag, b.ID, b.CreatedAt)
		t.SourceSandbox, t.UpdatedAt = types.SandboxID(b.Source), b.CreatedAt
		dropUntagged(t)
		return nil
	})
	if errors.Is(err, errdefs.ErrNotFound) {
		return types.Template{}, errRace
	}
	return t, err
}

// dropUntagged drops the builds that have no tag.
func dropUntagged(t *types.Template) {
	t.Builds = slices.DeleteFunc(t.Builds, func(b types.Build) bool {
		for _, tag := range t.Tags {
			if tag.BuildID == b.ID {
				return false
			}
		}
		return true
	})
}

// DeleteSnapshot deletes one tag of a snapshot or, if ref has no tag, all of them.
// Errors: ErrInvalid, ErrNotFound.
func (c *Manager) DeleteSnapshot(ctx context.Context, ref string) error {
	t, _, err := c.Resolve(ctx, ref)
	if errors.Is(err, errdefs.ErrNotFound) || err == nil && t.Kind != types.TemplateSnapshot {
		return errdefs.NotFoundf("snapshot %.80q does not exist", ref)
	}
	if err != nil {
		return err
	}
	return c.DeleteTemplate(ctx, ref)
}

func (s Snapshot) cursor() cursor {
	return cursor{at: s.Template.Tags[s.Tag].At.UnixNano(), key: string(s.Template.ID) + ":" + s.Tag}
}

// SavedAt returns when the tag was pointed to the snapshot.
func (s Snapshot) SavedAt() time.Time { return s.Template.Tags[s.Tag].At }
