package cluster

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/documents"
)

// ProjectDefaults has the defaults that projects set for their sandboxes. Package projects changes them. It is safe for concurrent use.
type ProjectDefaults struct {
	byName documents.Collection[string, types.SandboxDefaults]
}

// Of returns a project's defaults.
func (d *ProjectDefaults) Of(p types.Project) types.SandboxDefaults {
	defaults, _ := d.byName.Get(p.String())
	return defaults
}

// All returns the defaults by project name.
func (d *ProjectDefaults) All() map[string]types.SandboxDefaults { return d.byName.All() }

// Set stores a project's defaults.
func (d *ProjectDefaults) Set(ctx context.Context, p types.Project, defaults types.SandboxDefaults) error {
	if defaults == (types.SandboxDefaults{}) {
		return d.byName.DeleteRecord(ctx, p.String())
	}
	return d.byName.Put(ctx, p.String(), defaults)
}

// HasRetention reports whether any project has a retention rule.
func (d *ProjectDefaults) HasRetention() bool {
	return len(d.byName.Select(func(defaults types.SandboxDefaults) bool { return defaults.Retention != types.Retention{} })) > 0
}
