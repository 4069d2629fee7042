package e2b

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// maxSizeWire is the greatest size of a build's sandboxes, if the build has one.
type maxSizeWire struct {
	MaxCPUCount int64 `json:"maxCpuCount,omitempty"`
	MaxMemoryMB int64 `json:"maxMemoryMB,omitempty"`
}

func maxSizeToWire(b *types.Build) maxSizeWire {
	return maxSizeWire{MaxCPUCount: b.MaxResources.MilliCPU / 1000, MaxMemoryMB: b.MaxResources.MemoryBytes / mib}
}

type buildWire struct {
	maxSizeWire
	BuildID     string     `json:"buildID"`
	Status      string     `json:"status"`
	CPUCount    int64      `json:"cpuCount"`
	MemoryMB    int64      `json:"memoryMB"`
	DiskSizeMB  int64      `json:"diskSizeMB"`
	EnvdVersion string     `json:"envdVersion"`
	CreatedAt   time.Time  `json:"createdAt"`
	UpdatedAt   time.Time  `json:"updatedAt"`
	FinishedAt  *time.Time `json:"finishedAt,omitempty"`
	// Tags are those that point to the build.
	Tags []string `json:"tags"`
}

func buildToWire(t *types.Template, b *types.Build) buildWire {
	w := buildWire{
		maxSizeWire: maxSizeToWire(b), BuildID: b.ID, Status: buildStatus(*b), CPUCount: cpus(b.Resources.MilliCPU), MemoryMB: b.Resources.MemoryBytes / mib,
		DiskSizeMB: b.Resources.DiskBytes / mib, EnvdVersion: contractVersion, CreatedAt: stamp(b.CreatedAt), UpdatedAt: stamp(b.CreatedAt), Tags: []string{},
	}
	if !b.FinishedAt.IsZero() {
		w.UpdatedAt, w.FinishedAt = stamp(b.FinishedAt), new(stamp(b.FinishedAt))
	}
	for _, tag := range slices.Sorted(maps.Keys(t.Tags)) {
		if t.Tags[tag].BuildID == b.ID {
			w.Tags = append(w.Tags, tag)
		}
	}
	return w
}

// buildsToWire returns a template's builds, newest first.
func buildsToWire(t *types.Template) []buildWire {
	out := make([]buildWire, 0, len(t.Builds))
	for i := range t.Builds {
		out = append(out, buildToWire(t, &t.Builds[i]))
	}
	return out
}

func buildPosition(b buildWire) pagePosition { return pagePosition{b.CreatedAt, b.BuildID} }

type templateBuildsWire struct {
	templateWire
	Builds []buildWire `json:"builds"`
}

// get returns a template with its builds.
func (h *templateHandler) get(w http.ResponseWriter, r *http.Request) error {
	t, err := h.templates.GetTemplate(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	builds, err := pageOf(w, r, buildsToWire(&t), buildPosition)
	if err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, templateBuildsWire{templateToWire(t), builds})
}

type templateDetailWire struct {
	templateWire
	DefaultBuild *buildWire `json:"defaultBuild,omitempty"`
}

// getDetail returns a template with its default build. Its status is that of the newest build for the default tag.
func (h *templateHandler) getDetail(w http.ResponseWriter, r *http.Request) error {
	t, err := h.templates.GetTemplate(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	out := templateDetailWire{templateWire: templateToWire(t)}
	current, ok := t.Tagged(types.DefaultTag)
	if ok {
		out.DefaultBuild = new(buildToWire(&t, &current))
	}
	for i := range t.Builds {
		if b := &t.Builds[i]; b.State != types.BuildReady && slices.Contains(b.Tags, types.DefaultTag) && b.CreatedAt.After(current.CreatedAt) {
			current, out.BuildStatus = *b, buildStatus(*b)
		}
	}
	return httpio.JSON(w, http.StatusOK, out)
}

// listBuilds returns the builds of a template that have any of the requested statuses, and any of the requested tags.
func (h *templateHandler) listBuilds(w http.ResponseWriter, r *http.Request) error {
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	statuses, tags := commaSeparated(q["statuses"]), commaSeparated(q["tags"])
	for _, status := range statuses {
		if !slices.Contains([]string{types.BuildWaiting, types.BuildBuilding, types.BuildReady, "error"}, status) {
			return errdefs.Invalidf("statuses has %.40q: expected waiting, building, ready or error", status)
		}
	}
	t, err := h.templates.GetTemplate(r.Context(), r.PathValue("id"))
	if err != nil {
		return err
	}
	builds := slices.DeleteFunc(buildsToWire(&t), func(b buildWire) bool {
		tagged := slices.ContainsFunc(tags, func(tag string) bool { return slices.Contains(b.Tags, templates.NormalTag(tag)) })
		return len(statuses) > 0 && !slices.Contains(statuses, b.Status) || len(tags) > 0 && !tagged
	})
	if builds, err = pageOf(w, r, builds, buildPosition); err != nil {
		return err
	}
	return httpio.JSON(w, http.StatusOK, builds)
}

// commaSeparated returns the items of a query parameter, which may also be repeated.
func commaSeparated(values []string) []string {
	return strings.FieldsFunc(strings.Join(values, ","), func(r rune) bool { return r == ',' })
}
