package store

import (
	"context"
	"errors"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func (tr *TemplateRecords) retainedImages() collection[map[string]int64] {
	return newCollection[map[string]int64](tr.client, "retained-images", "list of retained images")
}

// RetainedImages returns, for each project, the sizes by digest of the images that it still uses although their builds were deleted.
func (tr *TemplateRecords) RetainedImages(ctx context.Context) (map[types.Project]map[string]int64, error) {
	records, _, err := tr.retainedImages().list(ctx)
	out := make(map[types.Project]map[string]int64, len(records))
	for _, r := range records {
		out[types.ParseProject(r.Name)] = r.Value
	}
	return out, err
}

// PutRetainedImages replaces a project's retained images.
func (tr *TemplateRecords) PutRetainedImages(ctx context.Context, p types.Project, sizes map[string]int64) (err error) {
	if len(sizes) > 0 {
		_, err = tr.retainedImages().put(ctx, p.String(), sizes)
	} else if _, err = tr.retainedImages().remove(ctx, p.String()); errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	return err
}
