// Package adapters recognizes the E2B adapters of evaluation frameworks, and decides what their templates and sandboxes get.
//
// An adapter runs tasks that were written for Docker, and has no setting for Cloister. It is recognized by the names of its templates and
// the metadata of its creates. A client can send any of these, so they must never grant access. The package has no state.
//
// The facts are from Harbor 0.32 (environments/e2b.py), inspect-sandboxes 0.6.1 (e2b/) and verifiers 0.4.0 (v1/runtimes/e2b.py). The
// frameworks suite checks them against those packages.
package adapters

import (
	"cmp"
	"regexp"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Template is the purpose of a template.
type Template uint8

const (
	// Other is a template that no adapter has named.
	Other Template = iota
	// Task is the image of a task with one container.
	Task
	// DockerHost has the Docker that runs the services of a Compose task.
	DockerHost
)

// DockerHostBase is the name of a project's template that replaces the recipes of Docker hosts, which download from Docker's servers.
const DockerHostBase = "docker-host"

var (
	taskName       = regexp.MustCompile(`^(harbor-[0-9a-f]{32}|inspect-[0-9a-f]{12}|vf-[0-9a-f]{24})$`)
	dockerHostName = regexp.MustCompile(`^(harbor-dind-[0-9a-f]{32}|inspect-dind-[0-9]+cpu-[0-9]+mb)$`)
)

// TemplateOf returns the purpose of the template with these names, which have no tags.
func TemplateOf(names ...string) Template {
	switch {
	case len(names) == 0:
		return Other
	case taskName.MatchString(names[0]):
		return Task
	case dockerHostName.MatchString(names[0]):
		return DockerHost
	}
	return Other
}

// ImageMode returns the mode of a build that does not select one itself.
func (t Template) ImageMode(project types.SandboxDefaults) types.ImageMode {
	switch t {
	case Task:
		return cmp.Or(project.ImageMode, types.ImageModeDocker)
	case DockerHost: // it is none of the project's images, and its recipe needs the tools of E2B's mode
		return types.ImageModeE2B
	case Other:
	}
	return cmp.Or(project.ImageMode, types.ImageModeE2B)
}

// BuildEnv returns which variables a build retains. Those of a task are part of the task, also if their names mark credentials.
func (t Template) BuildEnv(project types.SandboxDefaults) string {
	if t == Task && project.BuildEnv != types.BuildEnvNone {
		return types.BuildEnvAll
	}
	return project.RetainedBuildEnv()
}

// InheritsSize reports whether a build without a size gets that of the template's previous build. Harbor builds one template in the sizes
// of different tasks.
func (t Template) InheritsSize() bool { return t == Other }
