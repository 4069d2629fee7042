package types

import (
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Dedication lists the only projects that a node serves: those that may use its container engine. An empty list means all projects.
type Dedication []Project

// ParseDedication returns the dedication to the named projects.
func ParseDedication(names []string) (d Dedication) {
	for _, name := range names {
		d = append(d, ParseProject(name))
	}
	return d
}

// Names is the inverse of ParseDedication.
func (d Dedication) Names() (names []string) {
	for _, p := range d {
		names = append(names, p.String())
	}
	return names
}

// Serves reports whether the node may run or store anything of a project.
func (d Dedication) Serves(p Project) bool { return len(d) == 0 || slices.Contains(d, p) }

// Check returns ErrExhausted for a project that the node does not serve, so that the server tries another node. The message names no other
// project, because tenants see it.
func (d Dedication) Check(p Project) error {
	if d.Serves(p) {
		return nil
	}
	return errdefs.Exhaustedf("the node %s", NotServing(p))
}

// NotServing explains why a dedicated node rejects a project, as a phrase that follows the node's name.
func NotServing(p Project) string {
	return "is dedicated to other projects: use another node or, if project " + p.String() + " is trusted, add it to the node's container-projects"
}
