package store

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestVolumes(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		if err := s.CreateProject(ctx, types.ProjectRecord{Name: "lab"}); err != nil {
			t.Fatal(err)
		}
		first := types.Volume{ID: "one", Name: "data", Class: "local"}
		for _, v := range []types.Volume{first, {ID: "two", Name: "data", Project: "lab"}} {
			if err := s.CreateVolume(ctx, v); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.CreateVolume(ctx, types.Volume{ID: "three", Name: "data", Project: "lab"}); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("duplicate name: %v", err)
		}
		if err := s.CreateVolume(ctx, types.Volume{ID: "four", Name: "data", Project: "none"}); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("in a project that does not exist: %v", err)
		}
		if got, ok := s.VolumeNamed("lab", "data"); !ok || got.ID != "two" {
			t.Errorf("by name: %+v", got)
		}
		if got, ok := s.VolumeOf("one"); !ok || !cmp.Equal(got, first) {
			t.Errorf("by id: %+v", got)
		}
		next, err := s.UpdateVolume(ctx, first, func(v *types.Volume) error { v.SizeBytes, v.Name = 7, "other"; return nil })
		if want := (types.Volume{ID: "one", Name: "data", Class: "local", SizeBytes: 7}); err != nil || !cmp.Equal(next, want) {
			t.Errorf("%+v, %v; want %+v", next, err, want)
		}
		if err := s.DeleteVolume(ctx, first); err != nil {
			t.Fatal(err)
		}
		if err := s.CreateVolume(ctx, types.Volume{ID: "five", Name: "data"}); err != nil {
			t.Errorf("a name that was freed: %v", err)
		}
		_, err = s.UpdateVolume(ctx, first, func(*types.Volume) error { return nil })
		if gone := s.DeleteVolume(ctx, first); !errors.Is(gone, errdefs.ErrNotFound) || !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("delete and update of a deleted volume whose name was reused: %v, %v", gone, err)
		}
		before := s.Volumes()
		if err := s.loadVolumes(ctx); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(before, s.Volumes()); diff != "" || len(before) != 2 {
			t.Errorf("after a reload: %s", diff)
		}
	})
}
