package servertest

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// workshops are what records keep of workshops, by id.
type workshops map[string]types.Workshop

// Workshops implements workshop.Records.
func (r *Records) Workshops() []types.Workshop {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.workshops), func(a, b types.Workshop) int {
		return cmp.Compare(a.Project.NameKey(a.Name), b.Project.NameKey(b.Name))
	})
}

// CreateWorkshop implements workshop.Records.
func (r *Records) CreateWorkshop(_ context.Context, w types.Workshop) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, other := range r.workshops {
		if other.Project == w.Project && other.Name == w.Name {
			return errdefs.Conflictf("workshop %s exists already", w.Name)
		}
	}
	r.workshops[w.ID] = w
	return nil
}

// UpdateWorkshop implements workshop.Records.
func (r *Records) UpdateWorkshop(_ context.Context, w types.Workshop, change func(*types.Workshop) error) (types.Workshop, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, there := r.workshops[w.ID]
	if !there {
		return w, errdefs.NotFoundf("workshop %s does not exist any more", w.Name)
	}
	if err := change(&next); err != nil {
		return w, err
	}
	r.workshops[w.ID] = next
	return next, nil
}

// BeforeWorkshopDeletion makes the next DeleteWorkshop call do first.
func (r *Records) BeforeWorkshopDeletion(do func()) { r.beforeWorkshopDeletion.Store(&do) }

// DeleteWorkshop implements workshop.Records.
func (r *Records) DeleteWorkshop(_ context.Context, w types.Workshop) error {
	if do := r.beforeWorkshopDeletion.Swap(nil); do != nil {
		(*do)()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, there := r.workshops[w.ID]; !there {
		return errdefs.NotFoundf("workshop %q does not exist", w.Name)
	}
	delete(r.workshops, w.ID)
	return nil
}
