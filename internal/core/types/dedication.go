package types

import (
	"slices"
	"strings"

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

// Covers reports whether d serves every project that other serves.
func (d Dedication) Covers(other Dedication) bool {
	return len(d) == 0 || len(other) > 0 && !slices.ContainsFunc(other, func(p Project) bool { return !d.Serves(p) })
}

// Narrow returns the projects that both serve. If there are none, it returns d and false.
func (d Dedication) Narrow(other Dedication) (Dedication, bool) {
	if len(d) == 0 {
		return other, true
	}
	if both := slices.DeleteFunc(slices.Clone(d), func(p Project) bool { return !other.Serves(p) }); len(both) > 0 {
		return both, true
	}
	return d, false
}

// String lists the projects for a message.
func (d Dedication) String() string {
	if len(d) == 0 {
		return "all projects"
	}
	return strings.Join(d.Names(), ",")
}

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
	return "is dedicated to other projects: use another node or, if project " + p.String() + " is trusted, add it to the node's container-projects and run `cloister node allow`"
}

// NodeDedication is the server's record of the projects that a node may serve.
type NodeDedication struct {
	// Allowed is the limit. The node can narrow it, and only an administrator can widen it.
	Allowed Dedication `json:"allowed,omitempty"`
	// Declared is the node's container-projects at its last registration.
	Declared Dedication `json:"declared,omitempty"`
}

// Served returns the projects that the node serves.
func (d *NodeDedication) Served() Dedication {
	served, _ := d.Allowed.Narrow(d.Declared)
	return served
}

// Reach returns the only projects that a compromise of the node may affect. It is empty for a node that all projects trust.
func (n *Node) Reach() Dedication {
	if n.OnServer {
		return nil
	}
	return n.Projects
}
