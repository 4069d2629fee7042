package history

import (
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestQueryByProject queries the events of each project, and of all.
func TestQueryByProject(t *testing.T) {
	h := open(t, Config{})
	start(t, h)
	crowd := make(map[string]string)
	for i := range 2 * maxFields {
		crowd[strconv.Itoa(i)] = "x"
	}
	in := []Event{
		{Type: "a", SandboxID: "a"},
		{Type: "b", Project: "course", Fields: crowd},
		{Type: "c", Project: "lab", Fields: map[string]string{"k": "v"}},
		{Type: "d", Fields: map[string]string{"k": "v", "project": "course"}}, // a field cannot move an event to another project
		{Type: "e", Project: "course", SandboxID: "e"},
	}
	if err := h.Append(t.Context(), in); err != nil {
		t.Fatal(err)
	}
	scope := func(p types.Project) types.Scope { return types.ScopeOf(types.InProject(t.Context(), p)) }
	for _, tt := range []struct {
		q    Query
		want []int64
	}{
		{Query{}, []int64{1, 2, 3, 4, 5}},
		{Query{Scope: scope("")}, []int64{1, 4}},
		{Query{Scope: scope("course")}, []int64{2, 5}},
		{Query{Scope: scope("course"), After: 2}, []int64{5}},
		{Query{Scope: scope("course"), Sandbox: "a"}, nil},
		{Query{Scope: scope("none")}, nil},
	} {
		got, err := h.Query(t.Context(), tt.q)
		if err != nil || !cmp.Equal(ids(got), tt.want) {
			t.Errorf("%+v: %v, %v; want %v", tt.q, ids(got), err, tt.want)
		}
		for _, e := range got {
			if e.Project != in[e.ID-1].Project || e.Fields["project"] != "" {
				t.Errorf("event %d: %+v", e.ID, e)
			}
		}
	}
}

// TestQueryByProjectUsesIndex checks that a query for a small project does not scan the events of the others.
func TestQueryByProjectUsesIndex(t *testing.T) {
	h := open(t, Config{})
	text, args := selectEvents(Query{Scope: types.ScopeOf(types.InProject(t.Context(), "course"))})
	var id, parent, unused int
	var plan string
	if err := h.read.QueryRowContext(t.Context(), "EXPLAIN QUERY PLAN "+text, args...).Scan(&id, &parent, &unused, &plan); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(plan, "events_by_project") {
		t.Errorf("plan: %s", plan)
	}
}

func TestProjectOmitsEventsOfItsNamesake(t *testing.T) {
	h := open(t, Config{})
	start(t, h)
	about := func(kind, name string) Event { return Event{Type: kind, Fields: map[string]string{"name": name}} }
	if err := h.Append(t.Context(), []Event{
		about("project_created", "course"),
		{Type: "a", Project: "course"},
		{Type: "a", Project: "lab"},
		about("project_deleted", "course"),
		about("project_created", "course"),
		{Type: "a", Project: "course"},
	}); err != nil {
		t.Fatal(err)
	}
	scope := func(p types.Project) types.Scope { return types.ScopeOf(types.InProject(t.Context(), p)) }
	for _, tt := range []struct {
		q    Query
		want []int64
	}{
		{Query{Type: "a"}, []int64{2, 3, 6}},
		{Query{Scope: scope("course")}, []int64{6}},
		{Query{Scope: scope("course"), After: 1}, []int64{6}},
		{Query{Scope: scope("lab")}, []int64{3}},
	} {
		if got, err := h.Query(t.Context(), tt.q); err != nil || !cmp.Equal(ids(got), tt.want) {
			t.Errorf("%+v: %v, %v; want %v", tt.q, ids(got), err, tt.want)
		}
	}
}
