// Package recipe defines the steps that build a template on top of an image.
//
// It owns the step format, the cache keys of step results, and the parsing of Dockerfiles and build contexts. It runs no steps and stores
// nothing. Its values are safe to share.
package recipe

import (
	"cmp"
	"strings"
)

// The types of step.
const (
	Copy    = "COPY"
	Env     = "ENV"
	Run     = "RUN"
	WorkDir = "WORKDIR"
	User    = "USER"
)

// Limits that servers and nodes share, so that a server never accepts what a node would reject.
const (
	// MaxSteps limits the number of steps in a recipe.
	MaxSteps = 1000
	// MaxArchive limits the size of a COPY step's archive, in bytes.
	MaxArchive = 8 << 30
)

// Step is one step of a recipe.
type Step struct {
	// Type is one of the five above, or an extended type.
	Type string `json:"type"`
	// Args are, by type: COPY source, destination, owner or "", octal mode or ""; ENV name, value, name, value and so on;
	// RUN command, and the user that runs it or ""; WORKDIR directory; USER user.
	Args []string `json:"args"`
	// FilesHash identifies the gzipped tar archive with the files of a COPY.
	FilesHash string `json:"files_hash,omitempty"`
	// Force runs this step and all later ones even if their results are cached.
	Force bool `json:"force,omitempty"`
}

// Normal returns the step with a canonical type. As in E2B, types are case-insensitive, ADD means COPY, and ARG means ENV.
func (s Step) Normal() Step {
	s.Type = strings.ToUpper(s.Type)
	s.Type = cmp.Or(map[string]string{"ADD": Copy, "ARG": Env}[s.Type], s.Type)
	return s
}
