package projects

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// DefaultsChange lists the defaults of a project to update. A nil field is left unchanged, and an empty one is removed.
type DefaultsChange struct {
	CheckpointEvery *string
	Engine          *string
	ConvertSaves    *bool
}

// Check validates the change. Errors: ErrInvalid.
func (h DefaultsChange) Check() error {
	if h.Engine != nil {
		if _, err := types.ParseEngine(*h.Engine); err != nil {
			return err
		}
	}
	if h.CheckpointEvery == nil {
		return nil
	}
	_, err := types.ParseCheckpointInterval(*h.CheckpointEvery)
	return err
}

func (ps *Manager) loadDefaults(ctx context.Context) error {
	if ps.defaults == nil {
		return nil
	}
	all, err := ps.defaults.List(ctx)
	if err != nil {
		return fmt.Errorf("read the defaults of projects: %w", err)
	}
	for name, text := range all {
		var d types.SandboxDefaults
		if err := json.Unmarshal(text, &d); err != nil {
			return fmt.Errorf("read the defaults of project %s: %w", name, err)
		}
		ps.cluster.Defaults.Set(types.ParseProject(name), d)
	}
	return nil
}

// SetDefaults changes the defaults of a project's new sandboxes. Errors: ErrInvalid, ErrNotFound.
func (ps *Manager) SetDefaults(ctx context.Context, name string, change DefaultsChange) (Project, error) {
	p := types.ParseProject(name)
	ps.changing.Lock()
	defer ps.changing.Unlock()
	for _, err := range []error{ps.requireServer(), change.Check(), ps.Check(ctx, p)} {
		if err != nil {
			return Project{}, err
		}
	}
	d := ps.cluster.Defaults.Of(p)
	if change.CheckpointEvery != nil {
		d.CheckpointEvery = *change.CheckpointEvery
	}
	if change.Engine != nil {
		d.Engine = *change.Engine
	}
	if change.ConvertSaves != nil {
		d.ConvertSaves = *change.ConvertSaves
	}
	if err := ps.storeDefaults(ctx, p, d); err != nil {
		return Project{}, err
	}
	ps.cluster.Emit(ctx, cluster.Event{Type: "project_defaults", Message: fmt.Sprintf("sandbox defaults of project %s changed", p), Fields: map[string]string{"name": p.String()}})
	return ps.Get(ctx, name)
}

// storeDefaults stores and applies a project's defaults. It requires changing.
func (ps *Manager) storeDefaults(ctx context.Context, p types.Project, d types.SandboxDefaults) error {
	if d == ps.cluster.Defaults.Of(p) {
		return nil
	}
	text, err := json.Marshal(d)
	if d == (types.SandboxDefaults{}) {
		err = ps.defaults.Delete(ctx, p.String())
	} else if err == nil {
		err = ps.defaults.Put(ctx, p.String(), text)
	}
	if err != nil {
		return fmt.Errorf("store the defaults of project %s: %w", p, err)
	}
	ps.cluster.Defaults.Set(p, d)
	return nil
}
