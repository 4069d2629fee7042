package store

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func ada() types.User {
	return types.User{
		UserRef: types.UserRef{Name: "ada", ID: "u1"}, Mail: "ada@example.org", Role: types.UserOperator, PasswordHash: "$argon2id$",
		Projects: map[types.Project]types.UserRole{"": types.UserViewer, "course": types.UserOwner},
	}
}

func TestUsers(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		if err := s.CreateUser(ctx, ada()); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("create with a role in a nonexistent project: %v", err)
		}
		if err := s.CreateProject(ctx, types.ProjectRecord{Name: "course"}); err != nil {
			t.Fatal(err)
		}
		if err := s.CreateUser(ctx, ada()); err != nil {
			t.Fatal(err)
		}
		if err := s.CreateUser(ctx, ada()); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("duplicate user: %v", err)
		}
		s.mirror = newMirror[types.User]()
		if err := s.loadUsers(ctx); err != nil {
			t.Fatal(err)
		}
		got, ok := s.User("ada")
		if diff := cmp.Diff(ada(), got); diff != "" || !ok {
			t.Errorf("after a reload:\n%s", diff)
		}
		_, err := s.UpdateUser(ctx, "ada", func(u *types.User) error { u.Projects["nowhere"] = types.UserViewer; return nil })
		if got, _ = s.User("ada"); !errors.Is(err, errdefs.ErrNotFound) || len(got.Projects) != 2 {
			t.Errorf("add a role in a nonexistent project: %v, %+v", err, got)
		}
		if _, err := s.UpdateUser(ctx, "ada", func(u *types.User) error { delete(u.Projects, "course"); return nil }); err != nil {
			t.Fatal(err)
		}
		if all := s.Users(); len(all) != 1 || len(all[0].Projects) != 1 {
			t.Errorf("without a role: %+v", all)
		}
		if err := s.DeleteUser(ctx, "ada"); err != nil {
			t.Fatal(err)
		}
		if _, ok := s.User("ada"); ok {
			t.Error("a deleted user is still found")
		}
		if _, err := s.UpdateUser(ctx, "ada", func(*types.User) error { return nil }); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("update a deleted user: %v", err)
		}
	})
}

// TestDeleteProjectDetectsNewRole grants a role between a project's emptiness check and its deletion. The deletion must notice it.
func TestDeleteProjectDetectsNewRole(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		if err := errors.Join(s.CreateProject(ctx, types.ProjectRecord{Name: "course"}), s.CreateUser(ctx, types.User{UserRef: types.UserRef{Name: "ada"}})); err != nil {
			t.Fatal(err)
		}
		looks := 0
		err := s.DeleteProject(ctx, "course", func(ctx context.Context) error {
			if looks++; looks > 1 {
				return errdefs.Conflictf("it has %d users", len(s.Users()[0].Projects))
			}
			_, err := s.UpdateUser(ctx, "ada", func(u *types.User) error {
				u.Projects = map[types.Project]types.UserRole{"course": types.UserMember}
				return nil
			})
			return err
		})
		if !errors.Is(err, errdefs.ErrConflict) || looks != 2 {
			t.Errorf("%v after %d emptiness checks; want a conflict after 2", err, looks)
		}
	})
}

// TestMirrorFollowsInAnyOrder interleaves local writes with their delayed delivery by the watch. In any order, the newest wins and a
// deleted record stays deleted.
func TestMirrorFollowsInAnyOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for round := range 500 {
		m := newMirror[int]()
		var own, watched []func()
		last := 0
		for rev := range 1 + random.IntN(8) {
			at := int64(rev + 1)
			if random.IntN(3) == 0 {
				own, watched, last = append(own, func() { m.remove("x", at) }), append(watched, func() { m.watchRemove("x", at) }), 0
				continue
			}
			r := Record[int]{Name: "x", Value: int(at), Revision: at}
			own, watched, last = append(own, func() { m.put(r) }), append(watched, func() { m.put(r) }), int(at)
		}
		for len(own)+len(watched) > 0 { // the watch is never ahead
			if len(own) > 0 && (len(own) >= len(watched) || random.IntN(2) == 0) {
				own[0]()
				own = own[1:]
				continue
			}
			watched[0]()
			watched = watched[1:]
			if got, ok := m.get("x"); len(own) == 0 && (got != last || ok != (last != 0)) {
				t.Fatalf("round %d: %d, %v; want %d", round, got, ok, last)
			}
		}
	}
}

// BenchmarkUser looks up one of 10,000 users, as each user request does.
func BenchmarkUser(b *testing.B) {
	m := newMirror[types.User]()
	for i := range 10_000 {
		name := fmt.Sprintf("user%d", i)
		m.put(Record[types.User]{Name: name, Revision: 1, Value: types.User{UserRef: types.UserRef{Name: name}}})
	}
	for b.Loop() {
		if _, ok := m.get("user5000"); !ok {
			b.Fatal("unknown")
		}
	}
}
