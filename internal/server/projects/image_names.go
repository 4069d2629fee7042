package projects

import (
	"context"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// migrateImageNames stores the ImageNameMode of each project that an earlier release has created, or whose defaults it has rewritten. The
// programs of a project with images in E2B's mode may need its account user.
func (ps *Manager) migrateImageNames(ctx context.Context) error {
	records, err := ps.records.Projects(ctx)
	if err != nil {
		return fmt.Errorf("list projects: %w", err)
	}
	for _, p := range append(records, types.ProjectRecord{}) {
		d := ps.cluster.Defaults.Of(p.Name)
		if d.ImageNameMode != "" {
			continue
		}
		own, err := ps.templates.Select(ctx, templates.VisibleIn(types.ScopeOf(types.InProject(ctx, p.Name))))
		if err != nil {
			return fmt.Errorf("list the images of project %s: %w", p.Name, err)
		}
		if d.ImageNameMode = types.ImageModeDocker; slices.ContainsFunc(own, isImageInE2BMode) {
			d.ImageNameMode = types.ImageModeE2B
		}
		if err := ps.storeDefaults(ctx, p.Name, d); err != nil {
			return err
		}
	}
	return nil
}

func isImageInE2BMode(t types.Template) bool {
	return templates.IsImage(&t) && slices.ContainsFunc(t.Builds, func(b types.Build) bool {
		return b.State != types.BuildFailed && !slices.Contains(b.Tags, string(types.ImageModeDocker))
	})
}
