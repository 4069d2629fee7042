package store

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func empty(context.Context) error { return nil }

func TestProjects(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		for _, p := range []types.Project{"lab", "course"} {
			if err := s.CreateProject(ctx, types.ProjectRecord{Name: p, Description: "for " + string(p)}); err != nil {
				t.Fatal(err)
			}
		}
		for _, p := range []types.Project{"lab", ""} {
			if err := s.CreateProject(ctx, types.ProjectRecord{Name: p}); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "project "+p.String()+" already exists") {
				t.Errorf("duplicate project %s: %v", p, err)
			}
		}
		all, err := s.Projects(ctx)
		if err != nil || len(all) != 2 || all[0].Name != "course" || all[1].Description != "for lab" {
			t.Errorf("%+v, %v", all, err)
		}
		if err := s.DeleteProject(ctx, "lab", func(context.Context) error { return errdefs.Conflictf("full") }); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("delete a non-empty project: %v", err)
		}
		if err := s.DeleteProject(ctx, "lab", empty); err != nil {
			t.Error(err)
		}
		for _, err := range []error{
			s.DeleteProject(ctx, "lab", empty),
			s.CreateTemplate(ctx, types.Template{ID: "idlab", Project: "lab"}),
			func() error { _, err := s.CreateKey(ctx, Key{Hash: "h", Project: "lab"}); return err }(),
		} {
			if !errors.Is(err, errdefs.ErrNotFound) {
				t.Errorf("operation on a deleted project: %v; want ErrNotFound", err)
			}
		}
	})
}

// TestTemplateNamesAreScopedToProject uses one template name in several projects.
func TestTemplateNamesAreScopedToProject(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		long := strings.Repeat("x", maxName)
		for _, p := range []types.Project{"", "course", types.Project(strings.Repeat("p", 63))} {
			if err := s.CreateProject(ctx, types.ProjectRecord{Name: p}); err != nil && p != "" {
				t.Fatal(err)
			}
			id := types.TemplateID("id" + p)
			if err := s.CreateTemplate(ctx, types.Template{ID: id, Project: p, Names: []string{"app", long}}); err != nil {
				t.Fatal(err)
			}
			if err := s.CreateTemplate(ctx, types.Template{ID: "other" + id, Project: p, Names: []string{"app"}}); !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("duplicate name in project %s: %v", p, err)
			}
			for _, key := range []string{string(id), p.NameKey("app"), p.NameKey(long)} {
				if got, err := s.Template(ctx, key); err != nil || got.ID != id || got.Project != p {
					t.Errorf("%.80q finds %s of %s, %v; want %s of %s", key, got.ID, got.Project, err, id, p)
				}
			}
		}
		if _, err := s.UpdateTemplate(ctx, "idcourse", func(t *types.Template) error { t.Names, t.Project = []string{"tool"}, ""; return nil }); err != nil {
			t.Fatal(err)
		}
		if got, err := s.Template(ctx, "course:tool"); err != nil || got.Project != "course" {
			t.Errorf("an update must not move a template to another project: %+v, %v", got, err)
		}
		if _, err := s.DeleteTemplate(ctx, "idcourse"); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Template(ctx, "course:tool"); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("the name of a deleted template: %v", err)
		}
		if got, err := s.Template(ctx, "app"); err != nil || got.ID != "id" {
			t.Errorf("the same name in another project: %+v, %v", got, err)
		}
	})
}

// TestDeleteProjectLeavesNoOrphans deletes projects while keys and templates are created in them. None may be orphaned.
func TestDeleteProjectLeavesNoOrphans(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		random := rand.New(rand.NewPCG(1, 2))
		held := func(ctx context.Context) error {
			keys, err := s.Keys(ctx)
			templates, err2 := s.Templates(ctx)
			if len(keys)+len(templates) > 0 {
				return errdefs.Conflictf("it holds %d keys and %d templates", len(keys), len(templates))
			}
			return errors.Join(err, err2)
		}
		for round := range 40 {
			if err := s.CreateProject(ctx, types.ProjectRecord{Name: "busy"}); err != nil {
				t.Fatal(err)
			}
			steps := []func() error{
				func() error { return s.DeleteProject(ctx, "busy", held) },
				func() error {
					_, err := s.CreateKey(ctx, Key{ID: "key", Hash: strconv.Itoa(round), Project: "busy"})
					return err
				},
				func() error {
					return s.CreateTemplate(ctx, types.Template{ID: "id", Names: []string{"n"}, Project: "busy"})
				},
			}
			random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
			var all sync.WaitGroup
			for _, step := range steps {
				all.Go(func() {
					if err := step(); err != nil && !errors.Is(err, errdefs.ErrConflict) && !errors.Is(err, errdefs.ErrNotFound) {
						t.Error(err)
					}
				})
			}
			all.Wait()
			_, err := s.Project(ctx, "busy")
			if left := held(ctx); errors.Is(err, errdefs.ErrNotFound) == (left != nil) {
				t.Fatalf("round %d: project lookup: %v; contents: %v", round, err, left)
			}
			_, _ = s.DeleteTemplate(ctx, "id") // it may not have been created
			_ = s.RevokeKey(ctx, "key")        // likewise
			_ = s.DeleteProject(ctx, "busy", empty)
		}
	})
}

func TestKeysWithPrefixedHashesOpen(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		for _, prefix := range []string{"", "project:", "limited:", "granted:"} {
			hash := fmt.Sprintf("%x", prefix+"secret")
			made, err := s.CreateKey(t.Context(), Key{Hash: prefix + hash})
			if err := errors.Join(err, s.loadKeys(t.Context())); err != nil {
				t.Fatal(err)
			}
			if found, err := s.KeyByHash(hash); err != nil || found.ID != made.ID {
				t.Errorf("prefix %q: %+v, %v", prefix, found, err)
			}
		}
	})
}

// TestRecordsWithoutAProject checks that records from version 0.1 belong to the default project and have the same names.
func TestRecordsWithoutAProject(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		for key, text := range map[string]string{
			"templates/idold":    `{"v":1,"d":{"id":"idold","kind":"template","names":["old"],"public":false,"tags":{},"builds":[],"created_at":"2026-01-01T00:00:00Z","updated_at":"2026-01-01T00:00:00Z"}}`,
			"template-names/old": `{"v":1,"d":{"id":"idold"}}`,
			"keys/keyold":        `{"v":1,"d":{"id":"keyold","name":"old","hash":"h","hint":"e2b_","created_at":"2026-01-01T00:00:00Z","admin":true}}`,
		} {
			if _, err := s.client.Put(ctx, root+key, text); err != nil {
				t.Fatal(err)
			}
		}
		for _, key := range []string{"idold", "old"} {
			if got, err := s.Template(ctx, key); err != nil || got.Project != "" || got.Project.String() != "default" {
				t.Errorf("%s: %+v, %v", key, got, err)
			}
		}
		keys, err := s.Keys(ctx)
		if err != nil || len(keys) != 1 || keys[0].Project != "" || !keys[0].Admin {
			t.Errorf("%+v, %v", keys, err)
		}
		if err := s.CreateTemplate(ctx, types.Template{ID: "idnew", Names: []string{"old"}}); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("create with the old template's name: %v, want ErrConflict", err)
		}
	})
}
