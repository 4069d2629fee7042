package store

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestProjectQuotas stores the quotas of projects, including "default", which has no record.
func TestProjectQuotas(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		if err := s.PutProjectQuota(ctx, "course", types.Quota{Sandboxes: 1}); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("quota for a nonexistent project: %v", err)
		}
		if err := s.CreateProject(ctx, types.ProjectRecord{Name: "course"}); err != nil {
			t.Fatal(err)
		}
		want := map[types.Project]types.Quota{"": {MemoryBytes: 1 << 40}, "course": {Sandboxes: 20, CreatesPerMinute: 60}}
		for p, q := range want {
			if err := s.PutProjectQuota(ctx, p, q); err != nil {
				t.Fatal(err)
			}
		}
		got, err := s.ProjectQuotas(ctx)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Error(diff, err)
		}
		if err := s.DeleteProject(ctx, "course", empty); err != nil {
			t.Fatal(err)
		}
		if got, err := s.ProjectQuotas(ctx); err != nil || len(got) != 1 {
			t.Errorf("quotas after the project was deleted: %+v, %v", got, err)
		}
	})
}
