package types

import (
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// KeyMounts is the metadata key with which a create request mounts volumes. Its value is a comma-separated list for ParseMount.
const KeyMounts = LabelPrefix + "mounts"

// ParseMount parses NAME[/SUBPATH]:PATH[:ro]. The result has no volume ID. Errors: ErrInvalid.
func ParseMount(text string) (m VolumeMount, err error) {
	source, at, _ := strings.Cut(text, ":")
	m.Name, m.SubPath, _ = strings.Cut(source, "/")
	at, m.ReadOnly = strings.CutSuffix(at, ":ro")
	if m.Path = strings.TrimSuffix(at, ":rw"); m.Name == "" || !path.IsAbs(m.Path) {
		return VolumeMount{}, errdefs.Invalidf("volume %.200q: expected NAME:PATH or NAME:PATH:ro, such as data:/data; NAME/DIRECTORY mounts a part of it", text)
	}
	m.SubPath, err = CleanSubPath(m.SubPath)
	return m, err
}

// CleanSubPath validates a directory of a volume and returns it as a clean path, which is empty for the top. Errors: ErrInvalid.
func CleanSubPath(text string) (string, error) {
	if path.IsAbs(text) || len(text) > maxMountPath || strings.ContainsRune(text, 0) || slices.Contains(strings.Split(text, "/"), "..") {
		return "", errdefs.Invalidf(`subpath %.80q: expected a relative path of at most %d bytes without "..", as in users/ada`, text, maxMountPath)
	}
	return path.Clean("/" + text)[1:], nil
}
