package sandboxes

import (
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// maxOutdated limits each list in Outdated.
const maxOutdated = 1000

// Outdated is what still depends on an older gVisor version.
type Outdated struct {
	// Count is the number of sandboxes and template tags, including those that the lists omit.
	Count int
	// Sandboxes run on, or are paused in, an older version than their node's.
	Sandboxes []types.Sandbox
	// Builds are tagged builds whose sandboxes start on an older version than the newest node's.
	Builds []OutdatedBuild
}

// OutdatedBuild is a tag of a template or snapshot.
type OutdatedBuild struct {
	// Name is NAME:TAG, or ID:TAG for a snapshot without a name.
	Name    string
	Project types.Project
	Kind    types.TemplateKind
	GVisor  string
}

// listOutdated counts the sandboxes in the scope counted and the given templates. It lists those that are also in the scope listed.
func listOutdated(cl *cluster.Cluster, counted, listed types.Scope, templates []types.Template) (out Outdated) {
	versions, newest := map[types.NodeID]string{}, types.FirstGVisor
	for _, n := range cl.Nodes.List(time.Now()) {
		versions[n.ID] = n.Compatibility().EngineVersion
		if types.OlderGVisor(newest, versions[n.ID]) {
			newest = versions[n.ID]
		}
	}
	first, _ := cluster.Bounds()
	cl.Index.ScanOf(counted, false, first, func(e *cluster.Entry) bool {
		if types.OlderGVisor(e.Sandbox.GVisor(), versions[e.Sandbox.NodeID]) {
			if out.Count++; listed.Sees(e.Sandbox.Project) && len(out.Sandboxes) < maxOutdated {
				out.Sandboxes = append(out.Sandboxes, e.Sandbox)
			}
		}
		return true
	})
	for i := range templates {
		for _, b := range taggedBuilds(&templates[i], func(b *types.Build) bool { return types.OlderGVisor(b.GVisor(), newest) }) {
			if out.Count++; listed.Sees(b.Project) && len(out.Builds) < maxOutdated {
				out.Builds = append(out.Builds, b)
			}
		}
	}
	return out
}

func taggedBuilds(t *types.Template, include func(*types.Build) bool) (out []OutdatedBuild) {
	name := string(t.ID)
	if len(t.Names) > 0 {
		name = t.Names[0]
	}
	for _, tag := range slices.Sorted(maps.Keys(t.Tags)) {
		if b, _ := t.Tagged(tag); include(&b) {
			out = append(out, OutdatedBuild{Name: name + ":" + tag, Project: t.Project, Kind: t.Kind, GVisor: b.GVisor()})
		}
	}
	return out
}
