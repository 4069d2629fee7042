package e2b

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

const maxTagPage = 100

type assignmentWire struct {
	AssignmentID    string    `json:"assignmentId"`
	AssignedAt      time.Time `json:"assignedAt"`
	BuildID         string    `json:"buildId"`
	BuildCreatedAt  time.Time `json:"buildCreatedAt"`
	BuildFinishedAt time.Time `json:"buildFinishedAt"`
}

type tagGroupWire struct {
	Tag         string           `json:"tag"`
	Assignments []assignmentWire `json:"assignments"`
	HasMore     bool             `json:"hasMore"`

	latest time.Time
}

// tagQuery returns a handler that reads the tags of one of the project's own templates.
func (h *templateHandler) tagQuery(read func(t *types.Template, tag string, q url.Values) (map[string]any, error)) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		q, err := httpio.Query(r)
		if err != nil {
			return err
		}
		t, err := h.templates.GetTemplate(r.Context(), r.PathValue("id"))
		if err != nil {
			return err
		}
		if !types.ScopeOf(r.Context()).Sees(t.Project) {
			return errdefs.NotFoundf("template %q does not exist in this project", r.PathValue("id"))
		}
		out, err := read(&t, templates.NormalTag(cmp.Or(r.PathValue("tag"), q.Get("tag"))), q)
		if err != nil {
			return err
		}
		return httpio.JSON(w, http.StatusOK, out)
	}
}

func countTags(t *types.Template, _ string, _ url.Values) (map[string]any, error) {
	return map[string]any{"total": len(groupsOf(t, "", 1))}, nil
}

func tagExists(t *types.Template, tag string, _ url.Values) (map[string]any, error) {
	if tag == "" {
		return nil, errdefs.Invalidf("tag is missing: expected a query such as ?tag=v1")
	}
	return map[string]any{"exists": len(t.Assignments(tag)) > 0, "normalizedTag": tag}, nil
}

func tagAssignments(t *types.Template, tag string, q url.Values) (map[string]any, error) {
	limit, err := httpio.Int(q, "limit", 1, maxTagPage, maxTagPage)
	if err != nil {
		return nil, err
	}
	all := assignmentsOf(t, tag)
	if cursor := q.Get("cursor"); cursor != "" {
		at, _, err := parseTagCursor(cursor)
		if err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(a assignmentWire) bool { return !a.AssignedAt.Before(at) })
	}
	var next *string
	if len(all) > int(limit) {
		all, next = all[:limit], new(tagCursor(all[limit-1].AssignedAt, all[limit-1].AssignmentID))
	}
	return map[string]any{"data": all, "nextCursor": next}, nil
}

func tagGroups(t *types.Template, _ string, q url.Values) (map[string]any, error) {
	limit, limitErr := httpio.Int(q, "tagsLimit", 1, maxTagPage, maxTagPage)
	perTag, perTagErr := httpio.Int(q, "assignmentLimit", 1, maxTagPage, maxTagPage)
	if err := cmp.Or(limitErr, perTagErr); err != nil {
		return nil, err
	}
	order := cmp.Or(q.Get("sort"), "latest_desc")
	compare := map[string]func(a, b tagGroupWire) int{
		"latest_desc": func(a, b tagGroupWire) int { return cmp.Or(b.latest.Compare(a.latest), cmp.Compare(a.Tag, b.Tag)) },
		"latest_asc":  func(a, b tagGroupWire) int { return cmp.Or(a.latest.Compare(b.latest), cmp.Compare(a.Tag, b.Tag)) },
		"name_asc":    func(a, b tagGroupWire) int { return cmp.Compare(a.Tag, b.Tag) },
		"name_desc":   func(a, b tagGroupWire) int { return cmp.Compare(b.Tag, a.Tag) },
	}[order]
	if compare == nil {
		return nil, errdefs.Invalidf("sort %.40q: must be latest_desc, latest_asc, name_asc or name_desc", order)
	}
	all := groupsOf(t, templates.NormalTag(q.Get("search")), int(perTag))
	if cursor := q.Get("tagsCursor"); cursor != "" {
		at, tag, err := parseTagCursor(strings.TrimPrefix(cursor, order+"|"))
		if err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(g tagGroupWire) bool { return compare(g, tagGroupWire{Tag: tag, latest: at}) <= 0 })
	}
	slices.SortFunc(all, compare)
	var next *string
	if len(all) > int(limit) {
		all, next = all[:limit], new(order+"|"+tagCursor(all[limit-1].latest, all[limit-1].Tag))
	}
	return map[string]any{"tags": all, "nextCursor": next}, nil
}

// groupsOf returns the tags that contain search, each with up to limit assignments.
func groupsOf(t *types.Template, search string, limit int) []tagGroupWire {
	out := []tagGroupWire{}
	for tag := range t.Tags {
		if all := assignmentsOf(t, tag); len(all) > 0 && strings.Contains(tag, search) {
			out = append(out, tagGroupWire{Tag: tag, Assignments: all[:min(len(all), limit)], HasMore: len(all) > limit, latest: all[0].AssignedAt})
		}
	}
	return out
}

func assignmentsOf(t *types.Template, tag string) []assignmentWire {
	out := []assignmentWire{}
	for _, a := range t.Assignments(tag) {
		b, _ := t.Build(a.BuildID)
		out = append(out, assignmentWire{
			AssignmentID: issuer.UUID(tag, b.ID, a.At.UnixNano()), AssignedAt: stamp(a.At),
			BuildID: b.ID, BuildCreatedAt: stamp(b.CreatedAt), BuildFinishedAt: stamp(cmp.Or(b.FinishedAt, b.CreatedAt)),
		})
	}
	return out
}

func tagCursor(at time.Time, key string) string { return at.Format(time.RFC3339Nano) + "|" + key }

func parseTagCursor(cursor string) (at time.Time, key string, err error) {
	text, key, _ := strings.Cut(cursor, "|")
	if at, err = time.Parse(time.RFC3339Nano, text); err != nil {
		return at, "", errdefs.Invalidf("cursor %.80q: expected nextCursor of the previous page, with the same order", cursor)
	}
	return at, key, nil
}
