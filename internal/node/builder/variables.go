package builder

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

// minEmbedded is the length from which a credential within another value is no coincidence.
const minEmbedded = 12

// buildOnly has the variables that a template omits, each with the value that it has instead, or nil.
type buildOnly map[string]*string

// strip returns the settings without the build-only values.
func (b buildOnly) strip(g types.GuestSettings) types.GuestSettings {
	g.Env = maps.Clone(g.Env)
	for name, earlier := range b {
		if delete(g.Env, name); earlier != nil {
			g.Env[name] = *earlier
		}
	}
	return g
}

// classifyVariables decides which variables of an ENV step are build-only, and logs that. after has the settings after the step.
func (r *run) classifyVariables(s recipe.Step, after types.GuestSettings, step string) {
	retained, set := r.buildOnly.strip(r.guest), s.Variables()
	if r.buildOnly == nil {
		r.buildOnly = buildOnly{}
	}
	for _, name := range slices.Sorted(maps.Keys(set)) {
		r.bd.maskCredentials(map[string]string{name: after.Env[name]})
		delete(r.buildOnly, name)
		if !r.spec.sdk {
			continue
		}
		public, _ := recipe.Expand(set[name], retained) // after an error it differs too
		if recipe.IsBuildOnly(name, public, r.spec.retain) || public != after.Env[name] || r.embedsCredential(public) {
			r.buildOnly[name] = nil
			if earlier, ok := retained.Env[name]; ok {
				r.buildOnly[name] = &earlier
			}
			r.bd.info(step, fmt.Sprintf("%s is build-only, because the project's option build-env is %s; to give it to a sandbox, pass it in the create", name, r.spec.retain))
		}
	}
}

// hasBuildOnlyValues reports whether a build-only variable is not empty.
func (r *run) hasBuildOnlyValues() bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(r.buildOnly)), func(name string) bool { return r.guest.Env[name] != "" })
}

// embedsCredential reports whether the client has inserted the value of a build-only credential into another.
func (r *run) embedsCredential(value string) bool {
	return r.spec.retain == types.BuildEnvNonSecret && slices.ContainsFunc(r.spec.credentials, func(c string) bool { return strings.Contains(value, c) })
}

// findCredentials hides a build's credentials in its log, and records those for embedsCredential.
func (o *buildSpec) findCredentials(bd *build) {
	const maxCredentials = 256
	bd.maskCredentials(o.guest.Env)
	for _, s := range o.steps {
		env := s.Variables()
		bd.maskCredentials(env)
		for name, value := range env {
			if len(value) >= minEmbedded && len(o.credentials) < maxCredentials && recipe.IsCredential(name) {
				o.credentials = append(o.credentials, value)
			}
		}
	}
}

func (b *build) maskCredentials(env map[string]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mask.AddCredentials(env)
}

// masked returns the text of an error without credentials.
func (b *build) masked(err error) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mask.Apply(err.Error())
}

// maskArgs returns the arguments of an ENV step for the log.
func maskArgs(args []string) []string {
	args = slices.Clone(args)
	for i := 0; i+1 < len(args); i += 2 {
		if recipe.IsCredential(args[i]) {
			args[i+1] = recipe.Masked
		}
	}
	return args
}
