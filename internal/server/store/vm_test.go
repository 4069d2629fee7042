package store

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestVMs(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		if err := s.CreateProject(ctx, types.ProjectRecord{Name: "lab"}); err != nil {
			t.Fatal(err)
		}
		first := types.VM{ID: "one", Name: "web"}
		for _, v := range []types.VM{first, {ID: "two", Name: "web", Project: "lab"}, {ID: "three", Name: "db"}} {
			if err := s.CreateVM(ctx, v); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.CreateVM(ctx, types.VM{ID: "four", Name: "web"}); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("duplicate name: %v", err)
		}
		if err := s.CreateVM(ctx, types.VM{ID: "four", Name: "web", Project: "none"}); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("in a project that does not exist: %v", err)
		}
		named := func(name string) func(*types.VM) error {
			return func(v *types.VM) error { v.Name = name; return nil }
		}
		if _, err := s.UpdateVM(ctx, first, named("db")); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("rename to a name in use: %v", err)
		}
		next, err := s.UpdateVM(ctx, first, named("front"))
		if want := (types.VM{ID: "one", Name: "front"}); err != nil || !cmp.Equal(next, want) {
			t.Errorf("%+v, %v; want %+v", next, err, want)
		}
		if _, old := s.VMNamed("", "web"); old {
			t.Error("the old name still finds it")
		}
		if got, ok := s.VMNamed("", "front"); !ok || got.ID != "one" {
			t.Errorf("by its new name: %+v", got)
		}
		if err := s.DeleteVM(ctx, first); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("delete by the old name: %v, want ErrNotFound", err)
		}
		if err := s.DeleteVM(ctx, next); err != nil {
			t.Fatal(err)
		}
		before := s.VMs()
		if err := s.vms.load(ctx); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(before, s.VMs()); diff != "" || len(before) != 2 {
			t.Errorf("after a reload: %s", diff)
		}
	})
}
