package recipe

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path"
	"slices"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// MountDir stores the caches and the sources of bind mounts during a build. The last step deletes it.
const MountDir = "/.cloister-build"

// The types of Mount.
const (
	MountBind   = "bind"
	MountCache  = "cache"
	MountSecret = "secret"
	MountTmpfs  = "tmpfs"
)

// Mount is a file, a directory or a variable that exists only while one command runs.
type Mount struct {
	Type string `json:"type"`
	// Source is the path of a bind mount in the sandbox, or the ID of a cache or a secret.
	Source string `json:"source,omitempty"`
	// Target may refer to variables. It is empty for a secret that only sets the variable Env.
	Target   string `json:"target,omitempty"`
	Env      string `json:"env,omitempty"`
	Required bool   `json:"required,omitempty"`
	Mode     uint64 `json:"mode,omitempty"`
	UID      uint64 `json:"uid,omitempty"`
	GID      uint64 `json:"gid,omitempty"`
}

// Mounts returns the mounts of a RunMount. Errors: ErrInvalid.
func (s Step) Mounts() ([]Mount, error) {
	var all []Mount
	for _, text := range s.Args[runArgs:] {
		var m Mount
		if json.Unmarshal([]byte(text), &m) != nil || m.Target+m.Env == "" || !slices.Contains([]string{MountBind, MountCache, MountSecret, MountTmpfs}, m.Type) {
			return nil, errdefs.Invalidf("mount %.200s: expected the type bind, cache, secret or tmpfs, and a target", text)
		}
		all = append(all, m)
	}
	return all, nil
}

// mount returns the step argument for one --mount. It first adds the step that copies the source of a bind mount.
func (d *reader) mount(in *instructions.Mount, line int) (arg string, err error) {
	d.mounts++
	m := Mount{Type: string(in.Type), Target: in.Target, Required: in.Required, UID: valueOr(in.UID, 0), GID: valueOr(in.GID, 0)}
	switch in.Type {
	case instructions.MountTypeBind:
		m.Source = fmt.Sprintf("%s/bind-%d", MountDir, d.mounts)
		paths := instructions.SourcesAndDest{SourcePaths: []string{Quote(in.Source)}, DestPath: m.Source}
		err = d.files(copied{SourcesAndDest: paths, from: in.From, line: line})
	case instructions.MountTypeCache:
		m.Source, m.Mode = cmp.Or(in.CacheID, path.Clean(in.Target)), valueOr(in.Mode, 0o755)
	case instructions.MountTypeSecret:
		m.Source, m.Mode, m.Env = cmp.Or(in.Source, in.CacheID, path.Base(in.Target)), valueOr(in.Mode, 0o400), valueOr(in.Env, "")
		if m.Target+m.Env == "" {
			m.Target = "/run/secrets/" + m.Source
		}
	case instructions.MountTypeTmpfs:
		m.Mode = 0o1777
	case instructions.MountTypeSSH:
		return "", lineError(line, "RUN --mount=type=ssh is not supported; pass the key with --mount=type=secret")
	}
	if m.Target+m.Env == "" {
		return "", lineError(line, "RUN --mount=type=%s needs a target", in.Type)
	}
	text, _ := json.Marshal(m) // only strings and numbers
	return string(text), err
}

func valueOr[T any](p *T, otherwise T) T {
	if p == nil {
		return otherwise
	}
	return *p
}
