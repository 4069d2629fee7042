package e2b

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

type tagWire struct {
	Tag       string    `json:"tag"`
	BuildID   string    `json:"buildID"`
	CreatedAt time.Time `json:"createdAt"`
}

func (h *templateHandler) listTags(w http.ResponseWriter, r *http.Request) error {
	t, err := h.templates.GetTemplate(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	out := make([]tagWire, 0, len(t.Tags))
	for name, tag := range h.templates.CurrentTags(r.Context(), t) {
		out = append(out, tagWire{Tag: name, BuildID: tag.BuildID, CreatedAt: stamp(tag.At)})
	}
	slices.SortFunc(out, func(a, b tagWire) int { // newest first
		return cmp.Or(b.CreatedAt.Compare(a.CreatedAt), cmp.Compare(a.Tag, b.Tag))
	})
	return httpio.JSON(w, http.StatusOK, out)
}

type assignTagsBody struct {
	Target string   `json:"target"`
	Tags   []string `json:"tags"`
}

func (h *templateHandler) assignTags(w http.ResponseWriter, r *http.Request) error {
	var body assignTagsBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.Target == "" {
		return errdefs.Invalidf("target is missing: expected a template name with a tag, such as my-template:v1")
	}
	httpio.SetTarget(r, body.Target)
	_, b, err := h.templates.AssignTags(r.Context(), body.Target, body.Tags)
	if err != nil {
		return err
	}
	tags := make([]string, 0, len(body.Tags))
	for _, tag := range body.Tags {
		if tag = templates.NormalTag(tag); !slices.Contains(tags, tag) {
			tags = append(tags, tag)
		}
	}
	httpio.SetCreated(r, tags...)
	return httpio.JSON(w, http.StatusCreated, struct {
		BuildID string   `json:"buildID"`
		Tags    []string `json:"tags"`
	}{b.ID, tags})
}

type removeTagsBody struct {
	Name string   `json:"name"`
	Tags []string `json:"tags"`
}

func (h *templateHandler) removeTags(w http.ResponseWriter, r *http.Request) error {
	var body removeTagsBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	if body.Name == "" {
		return errdefs.Invalidf("name is missing: expected a template name, such as my-template")
	}
	httpio.SetTarget(r, body.Name+":"+strings.Join(body.Tags, ","))
	if err := h.templates.RemoveTagsIfPresent(r.Context(), body.Name, body.Tags); err != nil {
		return err
	}
	return httpio.Empty(w)
}

type publishBody struct {
	Public *bool `json:"public"`
}

// update publishes or unpublishes a template.
func (h *templateHandler) update(w http.ResponseWriter, r *http.Request) error {
	var body publishBody
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	t, err := h.templates.GetTemplate(r.Context(), r.PathValue("id"))
	if err == nil && body.Public != nil {
		t, err = h.templates.ChangeTemplate(r.Context(), r.PathValue("id"), templates.TemplateChange{Public: body.Public})
	}
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, map[string][]string{"names": nonNil(t.Names)})
}
