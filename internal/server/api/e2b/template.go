package e2b

import (
	"cmp"
	"fmt"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// templateHandler serves templates and their builds.
type templateHandler struct {
	sandboxes *sandboxes.Manager
	templates *templates.Manager
}

func templateRoutes(s *server.Server) []httpio.Route {
	h := &templateHandler{sandboxes: s.Sandboxes, templates: s.Templates}
	return []httpio.Route{
		{Method: "GET", Path: "/v2/templates", Handle: h.list, Permission: rbac.ViewProject, Summary: "List templates.", Params: maximums{"limit": math.MaxInt32}.params()},
		{Method: "GET", Path: "/templates", Handle: h.list, Permission: rbac.ViewProject, Summary: "List templates (legacy).", Params: maximums{"limit": math.MaxInt32}.params()},
		{Method: "GET", Path: "/templates/{id}", Handle: h.get, Permission: rbac.ViewProject, Summary: "Get a template and its builds.", Params: maximums{"limit": math.MaxInt32}.params()},
		{Method: "GET", Path: "/v2/templates/{id}", Handle: h.getDetail, Permission: rbac.ViewProject, Summary: "Get a template and its default build."},
		{Method: "PATCH", Path: "/v2/templates/{id}", Handle: h.update, Permission: rbac.UseProject, Summary: "Publish or unpublish a template.", Request: httpio.JSONBody[publishBody]()},
		{Method: "PATCH", Path: "/templates/{id}", Handle: h.update, Permission: rbac.UseProject, Summary: "Publish or unpublish a template (legacy).", Request: httpio.JSONBody[publishBody]()},
		{Method: "DELETE", Path: "/templates/{id}", Handle: h.delete, Permission: rbac.UseProject, Summary: "Delete a template."},
		{Method: "GET", Path: "/templates/{id}/{part}", Handle: h.getAliasOrTags, Permission: rbac.ViewProject, Summary: "Resolve an alias (`/templates/aliases/{alias}`) or list tags (`/templates/{id}/tags`) or builds (`/templates/{id}/builds`)."},
		{Method: "GET", Path: "/default-templates", Handle: h.listDefaults, Permission: rbac.ViewProject, Summary: "List the templates that the project `default` shares."},
		{Method: "GET", Path: "/templates/{id}/tags/count", Handle: h.tagQuery(countTags), Permission: rbac.ViewProject, Summary: "Count a template's tags."},
		{Method: "GET", Path: "/templates/{id}/tags/exists", Handle: h.tagQuery(tagExists), Permission: rbac.ViewProject, Summary: "Check whether a tag exists."},
		{Method: "GET", Path: "/templates/{id}/tags/groups", Handle: h.tagQuery(tagGroups), Permission: rbac.ViewProject, Summary: "List tags with their latest assignments.", Params: maximums{"tagsLimit": maxTagPage, "assignmentLimit": maxTagPage}.params()},
		{Method: "GET", Path: "/templates/{id}/tags/{tag}/assignments", Handle: h.tagQuery(tagAssignments), Permission: rbac.ViewProject, Summary: "List a tag's assignments.", Params: maximums{"limit": maxTagPage}.params()},
		{Method: "POST", Path: "/templates", Handle: buildFromPush, Permission: rbac.ViewProject, Summary: "Not supported; responds with 501."},
		{Method: "POST", Path: "/templates/tags", Handle: h.assignTags, Permission: rbac.UseProject, Summary: "Add tags to a build.", Request: httpio.JSONBody[assignTagsBody]()},
		{Method: "DELETE", Path: "/templates/tags", Handle: h.removeTags, Permission: rbac.UseProject, Summary: "Remove tags from a template.", Request: httpio.JSONBody[removeTagsBody]()},
		{Method: "POST", Path: "/v3/templates", Handle: h.requestBuild, Permission: rbac.UseProject, Summary: "Register a build.", Request: httpio.JSONBody[newTemplate]()},
		{Method: "POST", Path: "/v2/templates", Handle: h.requestBuild, Permission: rbac.UseProject, Summary: "Register a build (legacy).", Request: httpio.JSONBody[newTemplate]()},
		{Method: "GET", Path: "/templates/{id}/files/{hash}", Handle: h.uploadLink, Permission: rbac.UseProject, Summary: "Get a signed upload link for the files of a build step."},
		{Method: "PUT", Path: "/uploads/{hash}", Handle: h.upload, Permission: rbac.Public, Flags: httpio.UploadLink, Summary: "Upload the files of a build step."},
		{Method: "POST", Path: "/v2/templates/{id}/builds/{build}", Handle: h.startBuild, Permission: rbac.UseProject, Summary: "Start a registered build.", Request: httpio.JSONBody[startBuildBody]()},
		{Method: "GET", Path: "/templates/{id}/builds/{build}/status", Handle: h.getBuildStatus, Permission: rbac.ViewProject, Summary: "Get a build's status and log.", Params: maximums{"limit": maxBuildLogs, "logsOffset": math.MaxInt32}.params()},
		{Method: "GET", Path: "/templates/{id}/builds/{build}/logs", Handle: h.buildLogs, Permission: rbac.ViewProject, Summary: "Get a build's log.", Params: maximums{"limit": maxLogs, "cursor": httpio.LastSecond * 1000}.params()},
	}
}

type templateWire struct {
	maxSizeWire
	TemplateID    string     `json:"templateID"`
	BuildID       string     `json:"buildID"`
	BuildStatus   string     `json:"buildStatus"`
	BuildCount    int        `json:"buildCount"`
	Aliases       []string   `json:"aliases"`
	Names         []string   `json:"names"`
	CPUCount      int64      `json:"cpuCount"`
	MemoryMB      int64      `json:"memoryMB"`
	DiskSizeMB    int64      `json:"diskSizeMB"`
	EnvdVersion   string     `json:"envdVersion"`
	Public        bool       `json:"public"`
	SpawnCount    int64      `json:"spawnCount"`
	CreatedAt     time.Time  `json:"createdAt"`
	UpdatedAt     time.Time  `json:"updatedAt"`
	LastSpawnedAt *time.Time `json:"lastSpawnedAt"`
	CreatedBy     *struct{}  `json:"createdBy"`
	IsDefault     bool       `json:"isDefault"`
}

// buildStatus converts a build's state to E2B's status.
func buildStatus(b types.Build) string {
	if b.State == types.BuildFailed {
		return "error"
	}
	return cmp.Or(b.State, types.BuildWaiting)
}

func templateToWire(t types.Template) templateWire {
	b, ok := t.Tagged(types.DefaultTag)
	if !ok {
		b, _ = t.Newest()
	}
	w := templateWire{
		TemplateID: string(t.ID), BuildID: b.ID, BuildStatus: buildStatus(b), Aliases: t.Names, Names: t.Names,
		CPUCount: cpus(b.Resources.MilliCPU), MemoryMB: b.Resources.MemoryBytes / mib, DiskSizeMB: b.Resources.DiskBytes / mib,
		EnvdVersion: contractVersion, Public: t.Public, CreatedAt: stamp(t.CreatedAt), UpdatedAt: stamp(t.UpdatedAt),
		BuildCount: len(t.Builds), IsDefault: isDefault(&t), maxSizeWire: maxSizeToWire(&b),
	}
	if w.Names == nil {
		w.Names, w.Aliases = []string{}, []string{}
	}
	return w
}

func (h *templateHandler) list(w http.ResponseWriter, r *http.Request) error {
	all, err := h.templates.OwnTemplates(r.Context())
	if err != nil {
		return err
	}
	out := make([]templateWire, 0, len(all))
	for _, t := range all {
		if t.Kind != types.TemplateSnapshot && !templates.IsImage(&t) { // snapshots have their own route
			out = append(out, templateToWire(t))
		}
	}
	if out, err = pageOf(w, r, out, func(t templateWire) pagePosition { return pagePosition{t.CreatedAt, t.TemplateID} }); err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// isDefault reports whether t is the default template, or a public template of the project "default".
func isDefault(t *types.Template) bool {
	return t.Project == "" && t.Kind != types.TemplateSnapshot && (t.Public || slices.Contains(t.Names, templates.DefaultTemplate))
}

// listDefaults returns the default templates in order of ID.
func (h *templateHandler) listDefaults(w http.ResponseWriter, r *http.Request) error {
	all, err := h.templates.ListTemplates(r.Context())
	if err != nil {
		return err
	}
	out := []templateWire{}
	for _, t := range all {
		if isDefault(&t) {
			out = append(out, templateToWire(t))
		}
	}
	slices.SortFunc(out, func(a, b templateWire) int { return cmp.Compare(a.TemplateID, b.TemplateID) })
	return httpio.JSON(w, http.StatusOK, out)
}

// buildFromPush names the missing feature of older clients, so that their users do not suspect a wrong URL.
func buildFromPush(http.ResponseWriter, *http.Request) error {
	return notSupported("building a template from an image that the client pushes")
}

func (h *templateHandler) delete(w http.ResponseWriter, r *http.Request) error {
	if err := h.templates.DeleteTemplate(r.Context(), r.PathValue("id")); err != nil {
		return err
	}
	return httpio.Empty(w)
}

// getAliasOrTags serves /templates/aliases/{alias}, /templates/{id}/tags and /templates/{id}/builds, which would conflict as separate mux patterns.
func (h *templateHandler) getAliasOrTags(w http.ResponseWriter, r *http.Request) error {
	switch {
	case r.PathValue("id") == "aliases":
		return h.getAlias(w, r, r.PathValue("part"))
	case r.PathValue("part") == "tags":
		return h.listTags(w, r)
	case r.PathValue("part") == "builds":
		return h.listBuilds(w, r)
	}
	return notSupported(fmt.Sprintf("%s %.80s", r.Method, r.URL.Path))
}

func (h *templateHandler) getAlias(w http.ResponseWriter, r *http.Request, alias string) error {
	t, err := h.templates.GetUsable(r.Context(), alias)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, struct {
		TemplateID string `json:"templateID"`
		Public     bool   `json:"public"`
	}{string(t.ID), t.Public})
}
